# SPDX-License-Identifier: Apache-2.0
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # The checkout belongs to the runner's user, and the jobs run as root.
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests expect Debian 12, and create namespaces and mounts. They need an init process to
    # reap orphans, and temporary directories that are not on an overlay.
    container: &debian
      # The image sets GOTOOLCHAIN=local, so keep its version equal to the toolchain line of go.mod.
      image: golang:1.27.5-bookworm
      options: --privileged --init --shm-size 4g --volume /tmp --volume /var/tmp
    steps:
      - &checkout
        uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the long tests build earlier releases
          persist-credentials: false
      - run: make test-unprivileged
      - run: make lint

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: *debian
    steps:
      - *checkout
      - run: make test
      - run: make test-race

  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        part: [install, manual, keylime, services, faults, crashes, e2e, core, tools, versions, guests]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: *debian
    steps:
      - *checkout
      - run: make test-long FULL=1 PARTS=${{ matrix.part }}

  fuzz:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: *debian
    steps:
      - *checkout
      - run: make servers fuzz
      - name: Show the failing inputs
        if: failure()
        run: git ls-files -z --others '*/testdata/fuzz/*' | xargs -0 --no-run-if-empty tail -v -n +1

  vulncheck:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: *debian
    steps:
      - *checkout
      - run: make vulncheck
