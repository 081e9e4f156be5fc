# shellcheck shell=bash
# Part of ./test: the order in which each tier runs its groups, and which of them run at the same time.
# shellcheck disable=SC2154 # ./test sets programs, scope, parts and words

unit_groups=(unit-pure unit)
first_groups=("${unit_groups[@]}" e2e e2e-exclusive)
integration_groups=(clusters-{networks,flat,install,upgrade} kubernetes-{api,outages,exclusive} programs programs-exclusive charts)
ci_groups=("${first_groups[@]}" "${integration_groups[@]}")

# build_tools: builds the third-party programs of the test clusters. That takes minutes, once.
build_tools() {
  # As root, packages that are missing are installed. A test that lacks a package or Go is skipped, and says so.
  "$programs/clusters" tools --packages || true
  if command -v go >/dev/null; then step "Kubernetes' tools" "$programs/clusters" tools || true; fi
}

# build_the_rest: builds what the Kubernetes tests did not need to start.
build_the_rest() {
  step "released version" "$programs/clusters" tools --released || true
  step "build and lints of the other tests" build --workspace && step "rules in tests/tiers" assign_all_groups
}

first_tier() { run_groups "${first_groups[@]}"; }

integration_tier() { run_overlapping "${integration_groups[@]}"; }

ci_tier() { run_overlapping "${ci_groups[@]}"; }

# run_selected GROUP...: runs those of these groups that run_overlapping was given.
run_selected() {
  local group
  for group in "$@"; do [[ "$selected_groups" != *" $group "* ]] || run_groups "$group"; done
}

# after_build GROUP...: like run_selected, once build_the_rest has ended. Unlike `wait`, it also works in the background.
after_build() {
  flock --shared "$scratch/build.lock" true
  run_selected "$@"
}

# run_waiting_groups: the groups that mostly wait, with fewer threads.
run_waiting_groups() {
  RUST_TEST_THREADS=$((RUST_TEST_THREADS > 3 ? RUST_TEST_THREADS - 2 : 1)) run_selected kubernetes-{api,outages}
  RUST_TEST_THREADS=2 after_build unit
}

# run_overlapping GROUP...: runs these groups. Beside each heavy group run one that mostly waits, and low-priority work that only computes.
run_overlapping() {
  local selected_groups=" $* "
  # The job inherits the lock, and releases it when it ends.
  { flock 8 && meanwhile with_nice 19 build_the_rest; } 8>"$scratch/build.lock"
  build_tools
  # On two busy cores, Kubernetes' programs gain nothing by a second thread, and spend time to wake it.
  if (($(nproc) <= 2)); then export GOMAXPROCS=1; fi
  export SEALANE_SHARED=1
  meanwhile run_waiting_groups
  # At the lowest priority, Terraform's providers could miss the timeout of their start.
  RUST_TEST_THREADS=1 meanwhile with_nice 10 after_build unit-pure charts
  # One environment needs more than a core. Two at once on two cores make requests time out.
  run_selected clusters-{networks,flat,install,upgrade}
  after_build e2e programs
  join
  unset SEALANE_SHARED
  run_selected {e2e,programs,kubernetes}-exclusive
  step "every test was scheduled" check_all_ran "$@" || true
}

# test_static_programs: runs the scenarios of `networks` and the resolver's test with the programs and the image of a release.
test_static_programs() {
  local program status=0
  program="$(env -u RUSTC_WORKSPACE_WRAPPER packaging/static-build)" || return
  SEALANE_BIN="$program" run_group clusters-networks || status=1
  SEALANE_BIN="$program" run_matching names_resolve_as_with_glibc && return "$status"
}

# check_macos: type-checks and lints the program for macOS. Linking it would need Apple's frameworks.
check_macos() {
  local compiler
  compiler="$(packaging/zig-cc aarch64-apple-darwin aarch64-macos)" || return
  CC_aarch64_apple_darwin="$compiler" AR_aarch64_apple_darwin=ar cargo check --locked -p sealane --target aarch64-apple-darwin
}

# fuzz: runs each fuzz target for five minutes.
fuzz() {
  local targets target status=0
  if ! cargo +nightly fuzz --version >/dev/null 2>&1; then
    skip "fuzzing: needs a nightly toolchain and cargo-fuzz"
    return
  fi
  cp Cargo.lock tests/fuzz/
  targets="$(cargo +nightly fuzz list --fuzz-dir tests/fuzz)" || return
  for target in $targets; do
    env -u RUSTC_WORKSPACE_WRAPPER cargo +nightly fuzz run --fuzz-dir tests/fuzz "$target" -- -max_total_time=300 || status=1
  done
  return "$status"
}

nightly_tier() {
  local part selected
  if [[ "$scope" == workspace ]]; then build_tools; fi
  read -ra selected <<<"${words[*]:-$parts}"
  for part in "${selected[@]}"; do
    case "$part" in
      static) step "static programs" test_static_programs ;;
      macos) step macOS check_macos ;;
      benchmark) SEALANE_BENCHMARK=1 RUST_TEST_THREADS=1 run_groups benchmark ;;
      properties) PROPTEST_CASES=1024 PROPTEST_MAX_GLOBAL_REJECTS=65536 run_groups "${unit_groups[@]}" ;;
      simulator)
        step simulator env -u RUSTC_WORKSPACE_WRAPPER \
          cargo run --locked --release -p sealane-sim -- --seed "$PROPTEST_RNG_SEED" --seeds 20000
        ;;
      fuzz) step fuzzing fuzz ;;
      *) RUST_TEST_THREADS=1 run_groups "nightly-$part" ;;
    esac || true
  done
}
