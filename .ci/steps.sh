# shellcheck shell=bash
# Sourced by .ci/run and .ci/release: times their steps, and lists the times at the end, also after a failure.

step_times=$(mktemp)
trap 'cat "$step_times"; rm "$step_times"; printf "== %5d s  in all\n" "$SECONDS"' EXIT

# step COMMAND..: runs a command or function, which ends at its first error, and returns its status.
step() (
  # shellcheck disable=SC2064 # The time is that of the start.
  trap "end_step $SECONDS $(printf %q "$*")" EXIT
  echo "== $*"
  "$@"
)

end_step() {
  local status=$? began=$1 name=$2
  ((status == 0)) || name+=": FAILED with $status"
  printf '== %5d s  %s\n' "$((SECONDS - began))" "$name" | tee -a "$step_times"
}
