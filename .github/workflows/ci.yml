# Runs .ci/run, and the tests on three systems, for every change. Runs .ci/nightly once a day or on request.
name: CI

on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # The modules in compare/ and monitoring/ need a newer Go than the library. The version is exact, so
  # that a new release of Go cannot change a result, such as the size of a binary, without a commit.
  GO_VERSION: "1.26.8"

jobs:
  run:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 30 # allows for an empty build cache
    concurrency:
      group: run-${{ github.ref }}
      cancel-in-progress: ${{ github.event_name == 'pull_request' }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the checks clone the repository and build released commits
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          cache-dependency-path: "**/go.sum"
      - name: Run the checks as root, so that no test has to be skipped
        run: sudo env "PATH=$PATH" CI=true "GOCACHE=$(go env GOCACHE)" "GOMODCACHE=$(go env GOMODCACHE)" .ci/run

  # Runs the demo and the tests as a user would, without preparing the machine.
  test:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
      - run: go run ./examples/cluster
      - run: go test ./...

  # Together, the nightly parts may exceed the six hours that a job can take, so each gets a job.
  list-parts:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        run: echo "parts=$(.ci/nightly -list | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  nightly:
    needs: list-parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list-parts.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240 # twice the MINUTES of .ci/nightly
    env:
      PART: ${{ matrix.part }}
      # These parts use network namespaces, except "modules", which needs apt-get to download promtool.
      NEEDS_ROOT: ${{ contains(fromJSON('["coverage", "modules", "simulations", "386", "wine", "serf_suite", "stress", "kernel", "hosts", "cli"]'), matrix.part) }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          cache: false # the parts build different things, but would share one cache key
      - name: Run the part
        if: env.NEEDS_ROOT == 'false'
        run: .ci/nightly "$PART"
      - name: Run the part as root
        if: env.NEEDS_ROOT == 'true'
        run: |
          sudo apt-get update
          sudo apt-get install -y iproute2 nftables
          if [ "$PART" = cli ]; then sudo apt-get install -y serf; fi
          sudo env "PATH=$PATH" .ci/nightly "$PART"
      - name: Show the report
        if: always()
        run: cat bin/nightly/report.md >>"$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: nightly-${{ matrix.part }}
          path: bin/nightly
          retention-days: 14
