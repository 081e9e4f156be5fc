# shellcheck shell=bash
# Part of ./test: builds test binaries, assigns their tests to the groups of tests/tiers, and runs them.
# shellcheck disable=SC2154 # the other parts set words, ci_groups and scratch

mkdir "$scratch/groups"
: >"$scratch/binaries"
: >"$scratch/assigned"   # the lines of `binaries` whose tests have their groups
: >"$scratch/used-rules" # the patterns of tests/tiers that have matched a test
: >"$scratch/ran"        # a line GROUP.BINARY for each binary that run_group ran
group_runner=run_listed

# Every build selects the tests of the manual. They depend on the whole product, so each dependency gets the same features in
# every build, and is compiled once.
cargo_options=(--locked -p sealane-manual-tests)

build_programs() { cargo build "${cargo_options[@]}" -p sealane -p sealane-proxy --bins --examples; }

# find_tests SELECTION...: builds these test binaries, and appends a line for each to the file `binaries`: its name, its path and
# the folder of its package. They are then run without Cargo, which would wait for the lock of a build in the background.
find_tests() {
  local target="${CARGO_BUILD_TARGET:-$(rustc --print host-tuple)}"
  # shellcheck disable=SC2016 # the runner expands them
  local runner='["bash", "-c", "name=${0##*/}; echo \"${name%-*}|$0|$PWD\""]'
  cargo test "$@" --config "target.$target.runner = $runner" >>"$scratch/binaries" 2> >(grep -v '^ *Running ' >&2)
}

# build PACKAGES...: builds and lints all programs and tests of these packages.
build() { cargo build --locked "$@" --bins --tests --keep-going && find_tests --locked "$@" --tests; }

# build_early_tests: builds the programs that tests start, and lists them in the file `programs`. Then builds the Kubernetes tests,
# which mostly wait. The other tests are built while they run.
build_early_tests() {
  local selection=("${cargo_options[@]}" -p sealane-tests --test kubernetes)
  cargo build "${selection[@]}" -p sealane -p sealane-proxy --bins --keep-going --message-format json-render-diagnostics |
    sed -nE 's/.*"kind":\["bin"\].*"executable":"([^"]+)".*/\1/p' >"$scratch/programs" && find_tests "${selection[@]}"
}

# targets_with WORD: the test targets that have a function or a module whose name contains WORD, as arguments of Cargo.
targets_with() {
  local file folder top second third target
  { grep -rlE "\b(fn|mod) \w*$1" --include='*.rs' --exclude-dir=target --exclude-dir=fuzz . || true; } | while read -r file; do
    folder="$file"
    until [[ -f "$folder/Cargo.toml" ]]; do folder="${folder%/*}"; done
    IFS=/ read -r top second third _ <<<"${file#"$folder/"}"
    case "$top/$second" in
      build.rs/) ;;
      tests/*) echo "$folder --test ${second%.rs}" ;;
      src/bin) echo "$folder --bin ${third%.rs}" ;;
      src/*) if [[ -f "$folder/src/lib.rs" ]]; then echo "$folder --lib"; else echo "$folder --bins"; fi ;;
      *) echo "$folder --test ${folder##*/}" ;;
    esac
  done | sort -u | while read -r folder target; do
    echo "-p $(sed -n '0,/^name = /s/^name = "\(.*\)"/\1/p' "$folder/Cargo.toml") $target"
  done
}

# build_targets: builds the test targets that its input lists.
build_targets() {
  local target
  sort -u | while read -ra target; do find_tests "${cargo_options[@]}" "${target[@]}" || return; done
}

# build_unit_tests CRATE: builds the unit tests of a crate's library and programs, or the tests of the manual.
build_unit_tests() {
  local all targets
  all="$(targets_with tests | grep -E ' --(lib|bin)' && echo '-p sealane-manual-tests --test manual')"
  if targets="$(grep -F -- "-p $1 " <<<"$all")"; then
    build_targets <<<"$targets"
  else
    echo "there is no crate $1 with unit tests; these have some: $(cut -d ' ' -f 2 <<<"$all" | sort -u | xargs)"
    return 1
  fi
}

# build_matching: builds the programs, and the test targets that have every part of one of the names.
build_matching() {
  local name piece pieces
  build_programs || return
  for name in "${words[@]}"; do
    [[ "$name" != -* ]] || continue
    read -ra pieces <<<"${name//::/ }"
    for piece in "${pieces[@]}"; do targets_with "$piece"; done | sort | uniq -c | sed -n "s/^ *${#pieces[@]} //p"
  done | build_targets
}

# list_tests BINARY ARGUMENT...: the names of the tests that these arguments of libtest select.
list_tests() { "$1" --list "${@:2}" | sed -n 's/: test$//p'; }

# has_tests BINARY ARGUMENT...: whether these arguments of libtest would run a test, and not only ignore some.
has_tests() {
  local names
  names="$(list_tests "$@")"
  [[ -n "$names" ]] && [[ " ${*:2} " =~ \ --(include-)?ignored\  || "$names" != "$(list_tests "$@" --ignored)" ]]
}

# assign_groups: applies tests/tiers to the new binaries. Writes the tests of each group and binary to the file groups/GROUP.BINARY.
assign_groups() {
  local groups=() patterns=() used=() group pattern prefix binary folder names name rule status=0
  while read -r group pattern _; do
    [[ -n "$group" && "$group" != '#'* ]] || continue
    if [[ " ${ci_groups[*]} benchmark " != *" $group "* && "$group" != nightly-?* ]]; then
      echo "tests/tiers: no tier runs the group $group"
      status=1
    fi
    groups+=("$group")
    patterns+=("$pattern")
  done <tests/tiers
  while IFS='|' read -r prefix binary folder; do
    if grep -qF "|$binary|" "$scratch/assigned"; then continue; fi
    names="$(list_tests "$binary")" || return
    for name in $names; do
      for rule in "${!patterns[@]}"; do
        # shellcheck disable=SC2053 # it is a pattern
        [[ "$prefix::$name" == ${patterns[rule]} ]] || continue
        used[rule]="${patterns[rule]}"
        echo "$name" >>"$scratch/groups/${groups[rule]}.${binary##*/}"
        [[ "${groups[rule]}" == benchmark ]] || continue 2
      done
      echo "tests/tiers: no rule matches $prefix::$name"
      status=1
    done
    echo "$prefix|$binary|$folder" >>"$scratch/assigned"
  done <"$scratch/binaries"
  printf '%s\n' "${used[@]}" >>"$scratch/used-rules"
  return "$status"
}

# assign_all_groups: like assign_groups, after a build of all packages. Then every rule must have a test.
assign_all_groups() {
  assign_groups && ! awk '/^[a-z]/ { print $2 }' tests/tiers | grep -vxFf "$scratch/used-rules" |
    sed 's/.*/tests\/tiers: & matches no test: the test was renamed, or an earlier rule matches it first/'
}

# run_binary NAME BINARY FOLDER ARGUMENT...: runs a test binary as Cargo does, and keeps its output for the summary.
run_binary() (
  cd "$3" || return
  echo "     Running $1 ($2)"
  # Stable libtest reports durations only with RUSTC_BOOTSTRAP.
  RUSTC_BOOTSTRAP=1 "$scratch/subreaper" "$2" -Zunstable-options --report-time "${@:4}" </dev/null 2>&1 |
    tee "$(mktemp "$scratch/logs/XXXXXX")"
)

# run_listed GROUP TARGET BINARY FOLDER: runs the tests whose names it reads.
run_listed() {
  local names
  mapfile -t names
  run_binary "${@:2}" --exact "${names[@]}"
}

# run_group GROUP: runs the tests of a group. A binary that fails does not stop the others.
run_group() {
  local prefix binary folder list status=0
  while IFS='|' read -r prefix binary folder; do
    list="$1.${binary##*/}"
    [[ -f "$scratch/groups/$list" ]] || continue
    "$group_runner" "$1" "$prefix" "$binary" "$folder" <"$scratch/groups/$list" || status=1
    echo "$list" >>"$scratch/ran"
  done <"$scratch/assigned"
  return "$status"
}

# check_all_ran GROUP...: fails if one of these groups was not scheduled, or has a binary that was built after the group ran.
check_all_ran() {
  local group list status=0
  for group in "$@"; do
    for list in "$scratch/groups/$group".*; do
      [[ ! -f "$list" ]] || grep -qxF "${list##*/}" "$scratch/ran" || { echo "${list##*/} did not run" && status=1; }
    done
  done
  return "$status"
}

# run_matching NAME...: runs the tests that these arguments of libtest select, and fails if there is none.
run_matching() {
  local prefix binary folder found=0 status=0
  while IFS='|' read -r prefix binary folder; do
    has_tests "$binary" "$@" || continue
    found=1
    run_binary "$prefix" "$binary" "$folder" "$@" || status=1
  done <"$scratch/binaries"
  ((found)) || echo "'$*' selects no test. \`./test list\` lists the names in its third column. An ignored test also needs --ignored."
  ((found && status == 0))
}

# run_groups GROUP...: one step for each group, in this order. One that fails does not stop the others.
run_groups() {
  local name
  for name in "$@"; do step "$name" run_group "$name" || true; done
}
