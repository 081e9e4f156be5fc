# shellcheck shell=bash
# Part of ./test: runs steps, also in the background, and prints the summary of a run.

scratch="$(realpath "$(mktemp -d)")"
mkdir "$scratch/logs"
export SEALANE_SKIPPED="$scratch/skipped" # tests that have to skip append a line here
failures="$scratch/failures"              # and so do steps that fail
: >"$SEALANE_SKIPPED"
: >"$failures"
: >"$scratch/times"   # of each step: its start, clock time, processor time and name
: >"$scratch/resumed" # the tests that --resume skipped
: >"$scratch/logs/empty"
behind=() # the process groups of what runs in the background

# descendants: the processes that this script started in its own process group. The caller may be in that group too.
descendants() {
  cat /proc/[0-9]*/stat 2>/dev/null | awk -v script=$$ -v inherited=" $inherited " '
    function below(top, pid) { for (pid in parent) if (parent[pid] == top && group[pid] == group[script]) { print pid; below(pid) } }
    !index(inherited, " " $1 " ") { sub(/\(.*\)/, ""); parent[$1] = $3; group[$1] = $4 }
    END { below(script) }
  '
}
# A reader of the output, as in `./test > >(tee log)`, is a child from the start.
inherited=
inherited="$(descendants | xargs || true)"

# clean_up: stops the builds and tests of this run, also if only this script got a signal.
clean_up() {
  # shellcheck disable=SC2046 # one argument for each process
  kill -TERM -- $(descendants) "${behind[@]/#/-}" 2>/dev/null || true
  rm -rf "$scratch"
}
trap clean_up EXIT

# slowest_tests: the ten slowest tests. A scenario reports its own duration, because libtest's includes the wait for its turn.
slowest_tests() {
  {
    sed -nE 's/.*scenario ([^ ]+): [a-z]+ in ([0-9.]+) s.*/\2 \1/p' "$scratch"/logs/*
    sed -nE 's/^test ([^ ]+) .*<([0-9.]+)s>$/\2 \1/p' "$scratch"/logs/*
  } | awk '!seen[$2]++' | LC_ALL=C sort -rn | LC_ALL=C awk 'NR <= 10 { printf "%7.1f s  %s\n", $1, $2 }'
}

# failed_tests: the name of each test that failed. The first five also get the first lines of their panic or error, so that the
# summary fits into the end of a CI log. A long line is cut in the middle, because an error ends with its cause.
failed_tests() {
  awk '
    function report() {
      if (name != "") printf "FAILED   %s\n%s", name, (++count <= 5 ? message : "")
      name = ""
    }
    FNR == 1 || /^failures:$/ { report() }
    /^---- [^ ]+ (stdout )?----$/ { report(); name = $2; message = ""; lines = 0; found = 0; next }
    name == "" || /^$/ { next }
    !found && /^(thread .* panicked at |Error: )/ { found = 1; message = ""; lines = 0 }
    /^([sS]tack backtrace:|note: run with)/ { lines = 4 }
    length($0) > 300 { $0 = substr($0, 1, 140) " [...] " substr($0, length($0) - 152) }
    lines++ < 4 { message = message "         " $0 "\n" }
    END { report() }
  ' "$scratch"/logs/*
}

# finish: prints the summary and exits.
finish() {
  local slowest
  echo
  slowest="$(slowest_tests)"
  if [[ -n "$slowest" ]]; then printf 'slowest tests:\n%s\n' "$slowest"; fi
  record_time 0 total >"$scratch/total"
  echo "  start    clock  processor"
  sort -sn "$scratch/times" | cat - "$scratch/total"
  if [[ -s "$scratch/resumed" ]]; then echo "RESUMED  $(wc -l <"$scratch/resumed") tests had passed before, and did not run"; fi
  sed 's/^/SKIPPED  /' "$SEALANE_SKIPPED"
  failed_tests
  sed 's/^/FAILED   /' "$failures"
  if [[ -s "$failures" && "${PROPTEST_RNG_SEED:-1}" != 1 ]]; then echo "the seed was PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"; fi
  echo "total $SECONDS s"
  if [[ -s "$failures" ]]; then exit 1; fi
  if [[ ! -s "$SEALANE_SKIPPED" ]]; then
    echo "all passed"
  elif [[ "${CI:-}" == true ]]; then
    echo "With CI=true what is skipped is a failure."
    exit 1
  else
    echo "nothing failed, but $(wc -l <"$SEALANE_SKIPPED") SKIPPED"
  fi
  exit 0
}

# skip REASON: reports a check that cannot run on this machine.
skip() { echo "$1" >>"$SEALANE_SKIPPED"; }

# record_time START NAME: prints a row of the summary, with the processor time of this shell and of all that it has waited for.
record_time() {
  local stat
  read -r stat </proc/self/stat
  read -ra stat <<<"${stat##*) }"
  printf '%5d s  %5d s    %5d s  %s\n' "$1" $((SECONDS - $1)) $(((stat[11] + stat[12] + stat[13] + stat[14]) / $(getconf CLK_TCK))) "$2"
}

# timed NAME COMMAND...: runs it in a subshell, whose processor time is then that of the command alone.
timed() (
  begun=$SECONDS
  "${@:2}" && status=0 || status=$?
  record_time "$begun" "$1" >>"$scratch/times"
  exit "$status"
)

# step NAME COMMAND...: runs it, says how long it took, remembers whether it failed.
step() {
  local name="$1" begun=$SECONDS
  shift
  echo
  echo "==== $name: $*"
  if timed "$name" "$@"; then
    echo "==== $name: ok, $((SECONDS - begun)) s"
  else
    echo "==== $name: FAILED after $((SECONDS - begun)) s"
    echo "$name: $*" >>"$failures"
    return 1
  fi
}

# meanwhile COMMAND...: runs it in the background. Its lines stay whole between those of others.
meanwhile() {
  set -m
  ({ "$@" || true; } 2>&1 | { grep --line-buffered --text '' || true; }) </dev/null &
  behind+=($!)
  set +m
}

# join: waits for all that runs in the background.
join() {
  local group
  for group in "${behind[@]}"; do
    wait "$group" || echo "what ran in the background ended early" >>"$failures"
  done
  behind=()
}

# with_nice VALUE COMMAND...: runs it at a lower priority. For use with `meanwhile`.
with_nice() {
  renice -n "$1" -p "$BASHPID" >/dev/null || true
  "${@:2}"
}
