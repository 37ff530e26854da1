# shellcheck shell=bash
# Sourced by .ci/run and .ci/release: times their steps, and lists the times at the end, also after a failure.

step_times=$(mktemp)
trap 'cat "$step_times"; rm "$step_times"; printf "== %5d s  in all\n" "$SECONDS"' EXIT

# step COMMAND..: runs a command or function, which ends at its first error, and returns its status.
step() (
  began=$SECONDS name=$*
  echo "== $name"
  trap 'status=$?; ((status == 0)) || name+=": FAILED with $status"
    printf "== %5d s  %s\n" "$((SECONDS - began))" "$name" | tee -a "$step_times"' EXIT
  "$@"
)
