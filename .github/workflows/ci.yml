# Runs .ci/run for each push and pull request. This workflow is linted, but has never run on GitHub.
name: ci

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          fetch-depth: 0 # the released versions are built from the history
      - run: .github/prepare-runner
      # .ci/run keeps its build and its tools in the first folder. Cargo compiles some dependencies again if their sources are newer.
      - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            ~/.cache/sealane-tools
            ~/.cargo/registry
          key: ci-${{ hashFiles('Cargo.lock', '.ci/conda-packages', '.github/prepare-runner', 'tests/former-commit', 'tests/third-party/**') }}
          restore-keys: ci-
      - name: Test
        # The test clusters need root. In a user namespace, root has no special access to the files of another user.
        run: |
          mkdir -p ~/.cache/sealane-tools
          sudo chown -R root: ~/.cache/sealane-tools
          sudo -E env "PATH=$PATH" "HOME=$HOME" .ci/run
      - name: Let the runner's user save the cache
        run: sudo chown -R "$USER:" ~/.cache/sealane-tools ~/.cargo
