# SPDX-License-Identifier: Apache-2.0
GO      ?= go
# A release names its version: make packages VERSION=v0.3.0. Other builds derive one from git.
ifndef VERSION
override VERSION := $(or $(shell tools/version.sh),$(error cannot derive a version from git: set VERSION))
endif
LDFLAGS  = -s -w -X main.version=$(VERSION) -X funlab.casa/omen/plugin.Version=$(VERSION)
BUILD    = CGO_ENABLED=0 $(GO) build -trimpath -buildvcs=false -ldflags '$(LDFLAGS)'
TOOL     = $(GO) tool -modfile=tools/go.mod
FUZZTIME ?= 20s
# Only the command line sets it: a KEY in the environment may be another program's secret.
KEY      =
SIGN     = -key '$(abspath $(KEY))' -passphrase-file '$(abspath $(PASSPHRASE_FILE))'
VULNDB  ?= https://vuln.go.dev
# An OpenBao binary for the demo and the tests. Setup links it as .cache/bao, where they all look.
export BAO ?= $(OMEN_BAO)
unexport OMEN_BAO
# With the race detector each program waits for a second before it ends, by default.
export GORACE ?= atexit_sleep_ms=10

.DEFAULT_GOAL := help
.PHONY: help setup servers demo-servers corpus demo quick test test-long test-openssl-provider test-keylime-agent test-spire lint vulncheck fuzz bench bench-short bench-scale build release packages clean

help: ## show these targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 32

setup: servers ## install what the demo, the tests and the linters need, and compile the dependencies
	@test/setup/go.sh

# System packages, OpenBao and Keylime: the part of setup that Go does not fetch by itself.
servers:
	@GO='$(GO)' test/setup/setup.sh test

demo-servers:
	@GO='$(GO)' test/setup/setup.sh demo

build: ## build omen-agent, omen and openbao-plugin-auth-tpm into bin/
	@$(BUILD) -o bin/ ./cmd/...

release: ## write the plugin's release files for VERSION into dist/out/; sign their checksums with KEY=file [PASSPHRASE_FILE=file]
	@cd tools && $(GO) run ./release -version '$(VERSION)' -source .. -out ../dist/out $(SIGN)

# A signed build includes the plugin's release files, so that their checksums are signed too.
packages: $(if $(KEY),release) ## write .deb, .rpm, Arch packages, archives and an apt and dnf repository for VERSION into dist/out/; sign with KEY=file [PASSPHRASE_FILE=file]
	@cd tools && $(GO) run ./package -version '$(VERSION)' -source .. -out ../dist/out $(SIGN)

demo: demo-servers build ## list and install what the demo needs, then run it; needs no TPM (root) [BAO=/path/to/bao]
	@$(BUILD) -o bin/ ./test/cmd/demo ./test/cmd/fake-keylime-agent
	@bin/demo

quick: ## build, and test the packages that differ from the last commit, and their importers
	@test/quick.sh

test: servers build ## run the tests, race detector on (root, about a quarter of an hour on two cores)
	@$(BUILD) -o bin/ ./test/cmd/demo ./test/cmd/fake-keylime-agent
	@test/run.sh

# Computers are made on amd64 alone.
VM = $(filter amd64,$(shell $(GO) env GOARCH))

test-long: servers build packages ## what takes longer: a real systemd, leaders killed, more crashes, outages at each step (root, several hours)
	@$(BUILD) -o bin/ ./test/cmd/fake-keylime-agent ./test/soak/soaker
	@test/setup/debian-root.sh >/dev/null
	@$(if $(VM),test/setup/confined-disk.sh >/dev/null)
	@for commit in e329787 9b9d1d4; do test/setup/released-packages.sh $$commit >/dev/null || exit; done
	@test/long.sh
	@cd tools && go test -trimpath -race -count=1 -timeout 45m ./...
	@cd bench && go test -trimpath -count=1 ./...

test-openssl-provider: export PROVIDER := $(PROVIDER)
test-openssl-provider: servers ## have Python's ssl use keys in a TPM, with PROVIDER=/path/tpm2.so (tpm2-openssl 1.3 or newer)
	@$(GO) test -race -count=1 -tags provider -timeout 10m ./test/openssl

test-keylime-agent: export KEYLIME_AGENT := $(KEYLIME_AGENT)
test-keylime-agent: export KEYLIME_PUSH_AGENT := $(KEYLIME_PUSH_AGENT)
test-keylime-agent: servers build packages ## test with the Rust agents (0.2.9 or newer), with KEYLIME_AGENT=/path/keylime_agent [KEYLIME_PUSH_AGENT=/path] (root)
	@$(BUILD) -o bin/ ./test/cmd/fake-keylime-agent
	@test/setup/debian-root.sh >/dev/null
	@test/keylime-agent.sh

test-spire: export SPIRE := $(SPIRE)
test-spire: servers build ## have SPIRE's agent keep its ID over renewals, with SPIRE=/path, a folder with spire-server and spire-agent
	@$(GO) test -race -count=1 -tags spire -timeout 10m ./test/spire

corpus: ## compare with files of other people's machines, with DIR=/path (a folder for each kind, LIST.tsv in each)
	@$(GO) run ./test/cmd/corpus '$(DIR)'

lint: ## judge the code: gofmt, go vet, golangci-lint, shellcheck, tidy modules
	@test/lint.sh

vulncheck: ## check all Go modules for known vulnerabilities; needs the online database, or VULNDB=url
	@tools/vulncheck.sh '$(VULNDB)'

fuzz: ## fuzz every parser the network reaches, FUZZTIME each (20s)
	@test/fuzz.sh $(FUZZTIME)

bench: servers build packages ## measure all, or ONLY=raft3,agent, and write bench/RESULTS.md and bench/results.json (root, under 40 minutes)
	@$(BUILD) -o bin/ ./test/cmd/fake-keylime-agent
	@test/setup/debian-root.sh debian-web >/dev/null
	@cd bench && $(GO) run . $(if $(ONLY),-update -only '$(ONLY)')

bench-short: servers build packages ## measure less, and print only (root, about six minutes on two cores once the packages are built)
	@$(BUILD) -o bin/ ./test/cmd/fake-keylime-agent
	@test/setup/debian-root.sh debian-web >/dev/null
	@cd bench && $(GO) run . -short

bench-scale: servers build ## measure one mount with 1,000, 10,000 and 100,000 hosts, and print only (root, half an hour)
	@cd bench && $(GO) run . -only scale

clean: ## remove bin/, dist/out/ and the caches of this checkout
	@rm -rf bin dist/out .cache
