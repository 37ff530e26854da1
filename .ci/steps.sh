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
  local status=$? began=$1 name=$2 stat
  ((status == 0)) || name+=": FAILED with $status"
  # Fields 16 and 17 are the ticks of the children that have ended.
  read -ra stat <"/proc/$BASHPID/stat"
  printf '== %5d s %5d s of CPU  %s\n' "$((SECONDS - began))" "$(((stat[15] + stat[16]) / $(getconf CLK_TCK)))" "$name" | tee -a "$step_times"
}
