#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# A fast check to run between edits. It builds everything, runs the import and documentation checks,
# and tests the packages that have changed since the last commit. In packages that import a changed
# package, it runs only the tests that start no OpenBao, host or service.
set -euo pipefail
cd "$(dirname "$0")/.."
export CGO_ENABLED=0 GOFLAGS="${GOFLAGS-} -trimpath" # shares its cache with make build
module=$(go list -m)
server_helpers='(test/crash|internal/testutil/(baotest|fleettest|nspawn|nstest|scenarios|testnet))' # packages that start servers

# changed_packages prints the package of each changed file. Test data and embedded files belong
# to the nearest package above them.
changed_packages() {
	local file
	{ git diff --name-only HEAD; git ls-files --others --exclude-standard; } | while read -r file; do
		case $file in bench/* | tools/*) continue ;; esac
		file=${file%%/testdata/*}
		until [[ $file == . ]] || compgen -G "$file/*.go" >/dev/null; do file=$(dirname "$file"); done
		[[ $file == . ]] || echo "$module/$file"
	done | sort -u
}

# tests_without_server prints the tests in a directory that need no server, joined by "|". A
# function needs a server if it uses one of server_helpers, or calls a function that needs a server.
# If TestMain needs a server, so do all tests.
tests_without_server() {
	# shellcheck disable=SC2016 # awk's variables
	{ grep -sL '^//go:build' "$1"/*_test.go || true; } | xargs -r awk -v server_helpers="$module/$server_helpers\"" '
		FNR == 1 { used = "\n"; name = "" }
		$0 ~ server_helpers { helper = $0; gsub(/.*\/|"/, "", helper); used = used "|[^.[:alnum:]]" helper "\\." }
		/^func / { name = $0; sub(/^func (\([^)]*\) )?/, "", name); sub(/[[(].*/, "", name) }
		name != "" { body[name] = body[name] $0; if ($0 ~ used) needs_server[name] }
		/^}/ { name = "" }
		END {
			do {
				calls = "\n"; grew = 0
				for (name in needs_server) calls = calls "|[^[:alnum:]]" name "\\("
				for (name in body) if (!(name in needs_server) && body[name] ~ calls) { needs_server[name]; grew = 1 }
			} while (grew)
			if ("TestMain" in needs_server) exit
			for (name in body) if (name ~ /^(Test|Fuzz)/ && !(name in needs_server)) print name
		}' | paste -sd '|'
}

mapfile -t changed < <(changed_packages)
tested=("$module/test/imports" "$module/test/doclint" "${changed[@]}") importers=()
imports=$(go list -f '{{.ImportPath}} {{join .Imports " "}} {{join .TestImports " "}} {{join .XTestImports " "}}' ./...)
while read -r package imported; do
	for name in "${changed[@]}"; do
		[[ " $imported " == *" $name "* && " ${tested[*]} " != *" $package "* ]] || continue
		[[ ! $package =~ /$server_helpers$ ]] || break
		tests=$(tests_without_server "${package#"$module"/}")
		[[ -z $tests ]] || importers+=("$package" "-run=^($tests)\$")
		break
	done
done <<<"$imports"

go build ./...
go vet "${tested[@]}"
go test -vet=off -p 4 "${tested[@]}"
[[ ${#importers[@]} == 0 ]] || printf '%s\n' "${importers[@]}" | xargs -n 2 -P 4 go test -vet=off
