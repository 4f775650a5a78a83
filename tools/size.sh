#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Prints two measures of code size. The first lists the files that run during one renewal of nginx's
# certificate, each with its number of executed statements. The second is the number of lines in all
# of Omen's packages that the three programs import, excluding tests. Needs root and make setup.
set -euo pipefail
cd "$(dirname "$0")/.."
export CGO_ENABLED=0 GOFLAGS="${GOFLAGS-} -trimpath" OMEN_BIN=$PWD/.cache/size

rm -rf "$OMEN_BIN"
mkdir -p "$OMEN_BIN/covdata"
version=$(tools/version.sh)
go build -o "$OMEN_BIN/" -ldflags "-X funlab.casa/omen/plugin.Version=$version" ./cmd/openbao-plugin-auth-tpm ./test/cmd/fake-keylime-agent ./test/cmd/coverage
go build -o "$OMEN_BIN/" -ldflags "-X main.version=$version" -cover ./cmd/omen-agent
"$OMEN_BIN/coverage" | tar -x -C "$OMEN_BIN/covdata"
go tool covdata textfmt -i "$OMEN_BIN/covdata" -o "$OMEN_BIN/profile"

files=$(awk -F '[: ]' '$4 > 0 { sub("funlab.casa/omen/", "", $1); ran[$1] += $3 } END { for (file in ran) print file, ran[file] }' "$OMEN_BIN/profile" | sort)
lines=$(go list -deps -f '{{if and .Module .Module.Main}}{{range .GoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}{{end}}' ./cmd/... | xargs -d '\n' cat | wc -l)
echo "$files"
echo "one renewal: $(wc -l <<<"$files") files, $(grep -cE '^(install|internal/(install|system|keylime|keypair|host/agent))/' <<<"$files") of them in the installer and internal/host/agent"
echo "product: $lines lines"
