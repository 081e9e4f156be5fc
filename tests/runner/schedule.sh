# shellcheck shell=bash
# Part of ./test: the order in which each tier runs its groups, and which of them run at the same time.
# shellcheck disable=SC2154 # ./test sets programs, scratch, scope, parts and words

first_groups=(unit e2e e2e-exclusive)
# The groups that share the machine. Those that mostly wait come first, because the compiler runs beside them.
queued_groups=(clusters-{networks,flat,install,upgrade} kubernetes-api e2e programs unit)
exclusive_groups=({e2e,programs,kubernetes}-exclusive)
ci_groups=("${queued_groups[@]}" "${exclusive_groups[@]}" charts kubernetes-outages)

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

# run_unclaimed GROUP...: runs those of these groups that no other job has started.
run_unclaimed() {
  local group
  for group in "$@"; do
    mkdir "$scratch/claimed-$group" 2>/dev/null || continue
    [[ "$group" =~ ^(clusters|kubernetes)- ]] || wait_for "$build_job"
    run_groups "$group"
  done
}

first_tier() { run_groups "${first_groups[@]}"; }

integration_tier() {
  mkdir "${first_groups[@]/#/$scratch/claimed-}"
  run_ci_groups
}

ci_tier() {
  run_ci_groups
  step "every test was scheduled" check_all_ran "${ci_groups[@]}" || true
}

run_ci_groups() {
  meanwhile low_priority build_the_rest
  build_job=$!
  build_tools
  # On two busy cores, Kubernetes' programs gain nothing by a second thread, and spend time to wake it.
  if (($(nproc) <= 2)); then export GOMAXPROCS=1; fi
  export SEALANE_SHARED=1
  # Helm and Terraform only compute, and the outage tests are mostly idle.
  RUST_TEST_THREADS=2 meanwhile low_priority run_unclaimed charts
  RUST_TEST_THREADS=1 meanwhile run_unclaimed kubernetes-outages
  for _ in 1 2; do meanwhile run_unclaimed "${queued_groups[@]}"; done
  join
  unset SEALANE_SHARED
  run_unclaimed "${exclusive_groups[@]}"
}

# test_static_programs: runs cluster tests with the programs and the image that a release has.
test_static_programs() {
  local program
  program="$(env -u RUSTC_WORKSPACE_WRAPPER packaging/static-build)" || return
  SEALANE_BIN="$program" run_group clusters-networks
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
      benchmark) SEALANE_BENCHMARK=1 RUST_TEST_THREADS=1 run_groups benchmark ;;
      properties)
        PROPTEST_CASES=1024 PROPTEST_MAX_GLOBAL_REJECTS=65536 step "property tests, PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED" run_group unit
        ;;
      simulator)
        step simulator env -u RUSTC_WORKSPACE_WRAPPER \
          cargo run --locked --release -p sealane-sim -- --seed "$PROPTEST_RNG_SEED" --seeds 20000
        ;;
      fuzz) step fuzzing fuzz ;;
      *) RUST_TEST_THREADS=1 run_groups "nightly-$part" ;;
    esac || true
  done
}
