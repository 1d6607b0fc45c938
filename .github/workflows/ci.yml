# Runs .ci/run for every change, and .ci/nightly once a day or on request.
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
  GO_VERSION: "1.26" # the modules in compare/ and monitoring/ need a newer Go than the library

jobs:
  run:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 30 # allows for an empty build cache
    concurrency:
      group: run-${{ github.ref }}
      cancel-in-progress: ${{ github.event_name == 'pull_request' }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the checks clone the repository and build released commits
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: ${{ env.GO_VERSION }}
          cache-dependency-path: "**/go.sum"
      - name: Allow tests to create network namespaces without root
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run

  # Together, the nightly parts may exceed the six hours that a job can take, so each gets a job.
  list-parts:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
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
    timeout-minutes: 240
    env:
      PART: ${{ matrix.part }}
      NEEDS_ROOT: ${{ matrix.part == 'kernel' || matrix.part == 'simulations' }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: ${{ env.GO_VERSION }}
          cache: false # the parts build different things, but would share one cache key
      - name: Allow tests to create network namespaces without root
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the part
        if: env.NEEDS_ROOT == 'false'
        run: .ci/nightly "$PART"
      - name: Run the part as root
        if: env.NEEDS_ROOT == 'true'
        run: |
          sudo apt-get update
          sudo apt-get install -y iproute2 nftables
          sudo env "PATH=$PATH" .ci/nightly "$PART"
      - name: Show the report
        if: always()
        run: cat bin/nightly/report.md >>"$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: nightly-${{ matrix.part }}
          path: bin/nightly
          retention-days: 14
