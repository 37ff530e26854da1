# shellcheck shell=bash
# Sourced by .ci/run: times its steps, and holds them against the budget at the end, also after a failure.

steps=$(mktemp -d)
touch "$steps"/{times,failures,output}
trap 'python3 -B .ci/budget.py "$steps/times" "$steps/output" "$SECONDS"; rm -r "$steps"' EXIT

# step NAME COMMAND..: runs a command or function, which ends at its first error, and returns its status. Its time counts
# towards NAME in budget.py.
step() (
  # shellcheck disable=SC2064 # The time is that of the start.
  trap "end_step $SECONDS $1 $(printf %q "${*:2}")" EXIT
  echo "== ${*:2}"
  "${@:2}"
)

# held_step NAME PROGRAM..: a step beside others. Its output comes in one piece, and its failure is left to report_failures.
held_step() {
  local log
  log=$(mktemp -p "$steps")
  echo "== ${*:2}: writes to $log"
  step "$@" >"$log" 2>&1 || failure_of "$log" >>"$steps/failures"
  tee -a "$steps/output" <"$log"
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
  [[ ! -s $steps/failures ]]
}

end_step() {
  local status=$? wall=$((SECONDS - $1)) name=$2 command=$3 stat cpu
  ((status == 0)) || command+=": FAILED with $status"
  # Fields 16 and 17 are the ticks of the children that have ended.
  read -ra stat <"/proc/$BASHPID/stat"
  cpu=$(((stat[15] + stat[16]) / $(getconf CLK_TCK)))
  echo "$name $wall $cpu $status" >>"$steps/times"
  printf '== %5d s %5d s of CPU  %s\n' "$wall" "$cpu" "$command"
}
