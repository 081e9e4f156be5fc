# shellcheck shell=bash
# Part of ./test: builds test binaries, assigns their tests to the groups of tests/tiers, and runs them.
# shellcheck disable=SC2154 # ./test and steps.sh set scope, words, known_groups and scratch

mkdir "$scratch/groups"
: >"$scratch/binaries"
: >"$scratch/ran" # a line GROUP|BINARY for each binary that run_group ran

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

# assign_groups: applies tests/tiers. Writes the tests of each group and binary to the file groups/GROUP.NAME.
assign_groups() {
  local groups=() patterns=() used=() group pattern prefix binary names name rule status=0
  while read -r group pattern _; do
    [[ -n "$group" && "$group" != '#'* ]] || continue
    if [[ ! "$group" =~ ^($known_groups)$ ]]; then
      echo "tests/tiers: no tier runs the group $group"
      status=1
    fi
    groups+=("$group")
    patterns+=("$pattern")
  done <tests/tiers
  while IFS='|' read -r prefix binary _; do
    names="$(list_tests "$binary")" || return
    for name in $names; do
      for rule in "${!patterns[@]}"; do
        # shellcheck disable=SC2053 # it is a pattern
        [[ "$prefix::$name" == ${patterns[rule]} ]] || continue
        used[rule]=1
        echo "$name" >>"$scratch/groups/${groups[rule]}.$prefix"
        [[ "${groups[rule]}" == benchmark ]] || continue 2
      done
      echo "tests/tiers: no rule matches $prefix::$name"
      status=1
    done
  done <"$scratch/binaries"
  # Only a build of all packages has a test for every rule.
  [[ "$scope" == workspace ]] || return "$status"
  for rule in "${!patterns[@]}"; do
    if [[ -z "${used[rule]:-}" ]]; then
      echo "tests/tiers: ${patterns[rule]} matches no test: the test was renamed, or an earlier rule matches it first"
      status=1
    fi
  done
  return "$status"
}

# reset_groups: forgets the binaries and their groups, before a larger build. run_group will not repeat what it has run until now.
reset_groups() {
  cp "$scratch/ran" "$scratch/ran-early"
  rm -f "$scratch"/groups/*
  : >"$scratch/binaries"
}

# run_binary NAME BINARY FOLDER ARGUMENT...: runs a test binary as Cargo does, and keeps its output for the summary.
run_binary() (
  cd "$3" || return
  echo "     Running $1 ($2)"
  # Stable libtest reports durations only with RUSTC_BOOTSTRAP. The conformance tests report their own.
  command=(env RUSTC_BOOTSTRAP=1 "$2" -Zunstable-options --report-time)
  if [[ "$1" == conformance ]]; then command=("$2"); fi
  "${command[@]}" "${@:4}" </dev/null | tee "$(mktemp "$scratch/logs/XXXXXX")" | sed -uE 's/ <[0-9.]+s>$//'
)

# run_group GROUP: runs the tests of a group. A binary that fails does not stop the others.
run_group() {
  local prefix binary folder names status=0
  while IFS='|' read -r prefix binary folder; do
    [[ -f "$scratch/groups/$1.$prefix" ]] || continue
    if grep -qsxF "$1|$binary" "$scratch/ran-early"; then
      echo "     $prefix ran during the build; its result is above"
      continue
    fi
    echo "$1|$binary" >>"$scratch/ran"
    mapfile -t names <"$scratch/groups/$1.$prefix"
    # The conformance tests take only one name, so they always run together.
    if [[ "$1" == conformance ]]; then names=(); else names=(--exact "${names[@]}"); fi
    run_binary "$prefix" "$binary" "$folder" "${names[@]}" || status=1
  done <"$scratch/binaries"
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
