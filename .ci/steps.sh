# shellcheck shell=bash
# Sourced by .ci/run: runs and times its steps.

steps=$(mktemp -d)
touch "$steps/failures"
trap 'rm -r "$steps"' EXIT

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
  log=$(mktemp -p "$steps")
  echo "== $*: writes to $log"
  step "$@" >"$log" 2>&1 || failure_of "$log" >>"$steps/failures"
  cat "$log"
}

# The end of a log. cargo goes on after a failed test, so each test program's panics and list of failures follow, and then the names.
failure_of() {
  tail -n 100 "$1"
  sed -n '/^failures:$/,/^test result: FAILED/p' "$1" | tail -n 100
  grep -a '^test .* \.\.\. FAILED' "$1" || true
}

# Repeats the failure of each held step that has failed, and fails if there is one.
report_failures() {
  cat "$steps/failures"
  print_time "$SECONDS" "in all"
  [[ ! -s $steps/failures ]]
}

# end_step START COMMAND
end_step() {
  local status=$? command=$2
  ((status == 0)) || command+=": FAILED with $status"
  print_time $((SECONDS - $1)) "$command"
}

# print_time SECONDS TEXT: with the CPU time of this shell's children that have ended, which fields 16 and 17 have in ticks.
print_time() {
  local stat
  read -ra stat <"/proc/$BASHPID/stat"
  printf '== %5d s %5d s of CPU  %s\n' "$1" $(((stat[15] + stat[16]) / $(getconf CLK_TCK))) "$2"
}
