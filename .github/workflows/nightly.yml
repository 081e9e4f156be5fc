# Runs the third tier of the tests, `./test nightly`, and the lab on real kind, every night.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: nightly

jobs:
  nightly:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    env:
      RUSTUP_TOOLCHAIN: "1.95.0"
      CARGO_INCREMENTAL: "0"
      RUST_BACKTRACE: "1"
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the released versions are built from the history
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/third-party/tools/go.mod
          cache: false
      # The differential tests install their programs with micromamba, and with the runner's pip, npm, Maven and apt-get.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Update the package lists
        run: sudo apt-get update
      - name: Install OPA with its Envoy plugin
        run: |
          sudo curl --fail --location --silent --show-error --output /usr/local/bin/opa_envoy \
            https://github.com/open-policy-agent/opa-envoy-plugin/releases/download/v1.19.1-envoy/opa_envoy_linux_amd64_static
          sudo chmod +x /usr/local/bin/opa_envoy
      - name: Install the toolchains
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy
          rustup toolchain install nightly --profile minimal
          cargo install --locked cargo-fuzz
      - name: Test
        # The test clusters need root. The runner sets CI=true, so a skipped test is a failure.
        run: sudo -E env "PATH=$PATH" "HOME=$HOME" ./test nightly
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: fuzz-artifacts
          path: tests/fuzz/artifacts
          if-no-files-found: ignore

  # The lab as its users run it. Unlike the test clusters, kind enforces the charts' NetworkPolicies.
  kind:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        layout: [overlapping, disjoint]
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/third-party/kind/go.mod
          cache: false
      - name: Install kind
        run: |
          go -C tests/third-party/kind install tool
          sudo sysctl fs.inotify.max_user_instances=512
      - run: kind-configs/lab up 2 ${{ matrix.layout }}
      - run: kind-configs/lab verify
      - run: kind-configs/lab demo
      - name: Collect the logs
        if: failure()
        run: kind get clusters | xargs -I NAME kind export logs kind-logs/NAME --name NAME
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: kind-logs-${{ matrix.layout }}
          path: kind-logs
      - run: kind-configs/lab down
        if: always()
