// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"testing"

	"funlab.casa/omen/internal/testutil/testnet"
)

// rawAPIScript defines functions that use the verifier's API without omen. "save" writes the files that an
// export with curl and jq has: the verifier's text of every policy, including the placeholders.
const rawAPIScript = `verifier() {
	name=$1; shift
	curl -fsSk --cert "$TENANT_CERT" --key "$TENANT_KEY" "https://` + testnet.SpireIP + `:8881/v2.1/allowlists/$name" "$@"
}
save() { mkdir $1; for policy in $(verifier "" | jq -r '.results[][]'); do verifier $policy | jq -ej .results.runtime_policy >$1/$policy.json; done; }
setting() { python3 -c "from keylime import web_util; print(web_util.get_tls_options('tenant', is_client=True)[0][$1])" | tail -n 1; }
[ -e tenant.env ] || echo "TENANT_CERT=$(setting 0) TENANT_KEY=$(setting 1)" >tenant.env
. ./tenant.env
`

// placeholderScript stores what the verifier stores for an agent without a policy.
const placeholderScript = `python3 -c 'import json; from keylime.ima import ima; json.dump(ima.EMPTY_RUNTIME_POLICY, open("empty.json", "w"))'
jq -Rs '{runtime_policy: @base64}' empty.json | verifier ` + testnet.AgentUUID + ` --data-binary @-
`

// testExportAndImport needs a verifier with the policies base, piped and signed.
func testExportAndImport(t *testing.T, expect func(code int, command string, texts ...string)) {
	t.Log("an export has the verifier's text of each policy")
	expect(0, rawAPIScript+placeholderScript+"save raw")
	expect(0, "omen runtime-policy export policies", "Wrote 3 files to policies.")
	expect(0, "diff -r --exclude "+testnet.AgentUUID+".json raw policies; stat -c %a policies policies/base.json", "700\n600\n")
	expect(1, "omen runtime-policy export policies", "already exists")

	t.Log("an import fills an empty verifier, and leaves out the placeholder")
	expect(0, rawAPIScript+"for file in raw/*; do verifier $(basename $file .json) -X DELETE; done")
	expect(0, "omen runtime-policy import raw", "signed  created")
	expect(0, rawAPIScript+"save imported; diff -r policies imported")
	expect(0, "omen runtime-policy import policies --json", `"outcome": "unchanged"`)

	t.Log("an import replaces a policy only with consent")
	const inTerminal = " | script -qec 'omen runtime-policy import policies' /dev/null"
	expect(0, rawAPIScript+"sha256sum /run/spec | omen runtime-policy add base -; verifier piped -X DELETE")
	expect(2, "omen runtime-policy import policies", "the file allows less: it lacks 1 digest", "base    kept", "piped   created", "use --yes")
	expect(10, "echo n"+inTerminal, `Replace the policy "base"?`, "kept")
	expect(0, "echo y"+inTerminal, "replaced")
	expect(0, "cp raw/base.json policies/piped.json; omen runtime-policy import policies --yes", "base    unchanged", "piped   replaced")

	t.Log("a refused policy does not stop the others")
	expect(1, `mkdir mixed; echo '{"digests": {}}' >mixed/a.json; cp raw/base.json mixed/b.json; omen runtime-policy import mixed`, "a  refused: ", "required property", "b  created")
}
