# The checks that need no root. .ci/run adds the tests against real servers and virtual machines.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1" # vulnerabilities are also found in code that does not change

permissions:
  contents: read

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        target: [test-all, test-all LEVEL=normal, lint] # lint includes the scan for vulnerabilities
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/setup-go@44694675825211faa026b3c33043df3e48a5fa00 # v6.0.0
        with:
          go-version: "1.27"
          check-latest: true # the scan covers the standard library too
          cache-dependency-path: "**/go.sum"
      - run: make ${{ matrix.target }}
        env:
          REQUIRE_TOOLS: "1" # a linter or scan that cannot run fails the job
