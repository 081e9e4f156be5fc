# Runs the third tier of the tests, `./test nightly`, and the lab on real kind, every night.
# This workflow is linted, but has never run on GitHub.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: nightly

jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
      - id: list
        run: |
          parts="$(./test parts)"
          jq --raw-input --null-input --raw-output '"parts=\([inputs])"' <<<"$parts" >>"$GITHUB_OUTPUT"

  nightly:
    needs: parts
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.parts) }}
    env:
      PART: ${{ matrix.part }}
      CARGO_INCREMENTAL: "0"
      RUST_BACKTRACE: "1"
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          fetch-depth: 0 # the released versions are built from the history
      - run: .github/prepare-runner
      - name: Build OPA with its Envoy plugin
        if: matrix.part == 'differential'
        shell: bash
        # Go checks the module against its checksum database, and the dependencies against the module's go.sum.
        run: |
          module="$(go mod download -json github.com/open-policy-agent/opa-envoy-plugin@v1.19.1-envoy | jq --raw-output .Dir)"
          go -C "$module" build -mod=readonly -o "$RUNNER_TEMP/opa/opa_envoy" ./cmd/opa-envoy-plugin
          echo "$RUNNER_TEMP/opa" >>"$GITHUB_PATH"
      - name: Install cargo-fuzz
        if: matrix.part == 'fuzz'
        run: |
          rustup toolchain install nightly --profile minimal --no-self-update
          cargo install --locked cargo-fuzz@0.13.2
      - name: Test
        # The test clusters need root. The runner sets CI=true, so a skipped test is a failure.
        run: sudo -E env "PATH=$PATH" "HOME=$HOME" ./test nightly "$PART"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: failure() && matrix.part == 'fuzz'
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
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
      - run: .github/prepare-runner
      - name: Install kind
        run: |
          GOBIN="$RUNNER_TEMP/kind" go -C tests/third-party/kind install tool
          echo "$RUNNER_TEMP/kind" >>"$GITHUB_PATH"
      - run: kind-configs/lab up 2 ${{ matrix.layout }}
      - run: kind-configs/lab verify
      - run: kind-configs/lab demo
      - name: Collect the logs
        if: failure()
        run: kind get clusters | xargs -I NAME kind export logs kind-logs/NAME --name NAME
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: failure()
        with:
          name: kind-logs-${{ matrix.layout }}
          path: kind-logs
      - run: kind-configs/lab down
        if: always()
