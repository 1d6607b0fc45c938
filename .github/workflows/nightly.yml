# Runs .ci/nightly once a day or on request. These jobs are not in ci.yml, because GitHub disables a
# workflow that has a schedule after 60 days without activity in a public repository.
# docs/maintaining.md says how to enable it again.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  GO_VERSION: "1.27.5" # must be the same as in ci.yml

jobs:
  # Together, the nightly parts may exceed the six hours that a job can take, so each gets a job.
  list-parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        run: |
          set -o pipefail
          parts=$(.ci/nightly -list | jq -Rnc '[inputs]')
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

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
      # These parts use network namespaces, except "modules" and "shells", which need apt-get for
      # promtool and the shells.
      NEEDS_ROOT: ${{ contains(fromJSON('["coverage", "modules", "simulations", "386", "wine", "shells", "serf_suite", "stress", "kernel", "hosts", "cli"]'), matrix.part) }}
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
          # sudo drops most variables, and replaces PATH. The variables to keep are named, because sudo-rs
          # ignores a bare --preserve-env.
          settings=FUZZ,N,FIRST,COUNT,MINUTES,TESTS,KERNEL,BENCH,OUT,RECORD # see .ci/nightly
          sudo --preserve-env="CI,GITHUB_ACTIONS,GOTOOLCHAIN,$settings" env "PATH=$PATH" HOME=/root .ci/nightly "$PART"
      - name: Show the report
        if: always()
        run: cat bin/nightly/report.md >>"$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: nightly-${{ matrix.part }}
          path: bin/nightly
          retention-days: 14
