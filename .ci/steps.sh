# shellcheck shell=bash
# Sourced by .ci/run and .ci/release: times their steps, and lists the times at the end, also after a failure.

step_times=$(mktemp)
step_failures=$(mktemp)
trap 'cat "$step_times"; rm "$step_times" "$step_failures"; printf "== %5d s  in all\n" "$SECONDS"' EXIT

# step COMMAND..: runs a command or function, which ends at its first error, and returns its status.
step() (
  # shellcheck disable=SC2064 # The time is that of the start.
  trap "end_step $SECONDS $(printf %q "$*")" EXIT
  echo "== $*"
  "$@"
)

# held_step PROGRAM..: a step beside others. Its output comes in one piece, and its failure is left to report_failures.
held_step() {
  local log
  log=$(mktemp)
  echo "== $*: writes to $log"
  step "$@" >"$log" 2>&1 || tail -n 100 "$log" >>"$step_failures"
  cat "$log"
  rm "$log"
}

# Repeats the end of each held step that has failed, and fails if there is one.
report_failures() {
  cat "$step_failures"
  [[ ! -s $step_failures ]]
}

end_step() {
  local status=$? began=$1 name=$2 stat
  ((status == 0)) || name+=": FAILED with $status"
  # Fields 16 and 17 are the ticks of the children that have ended.
  read -ra stat <"/proc/$BASHPID/stat"
  printf '== %5d s %5d s of CPU  %s\n' "$((SECONDS - began))" "$(((stat[15] + stat[16]) / $(getconf CLK_TCK)))" "$name" | tee -a "$step_times"
}
