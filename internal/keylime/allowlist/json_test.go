// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"bytes"
	"crypto/sha1"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/testnet"
)

// fullPolicy has every field that Keylime's tools write, and two that they do not.
const fullPolicy = `{
	"meta": {"version": 1, "generator": 2, "timestamp": "2026-01-02 03:04:05.678", "author": "site"},
	"release": 9007199254740993,
	"digests": {"/usr/bin/l'été": ["aa", "bb"]},
	"excludes": ["/opt/(?!a)"],
	"keyrings": {".ima": ["cc"]},
	"ima": {"ignored_keyrings": [".evm"], "log_hash_alg": "sha256", "dm_policy": {"version": 1}},
	"ima-buf": {"kernel_version": ["dd"]},
	"verification-keys": "{\"pubkeys\": [\"a2V5\"], \"keyids\": [7]}",
	"future": [1]
}`

func decodeAny(t *testing.T, text []byte) (document map[string]any) {
	t.Helper()
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	must.OK(t, decoder.Decode(&document))
	return document
}

func TestEncodingLosesNoField(t *testing.T) {
	policy := must.Get(ParsePolicy([]byte(fullPolicy)))(t)
	if diff := cmp.Diff(decodeAny(t, []byte(fullPolicy)), decodeAny(t, must.Get(policy.Encode())(t))); diff != "" {
		t.Error(diff)
	}
}

func TestHostPolicyHasEveryRuleOfItsAdditions(t *testing.T) {
	additions := must.Get(ParsePolicy([]byte(fullPolicy)))(t)
	text := must.Get(HostPolicy(additions, listOf("/usr/bin/ls"), Origin{Additions: "base", Agent: "uuid"}).Encode())(t)
	stored := must.Get(ParsePolicy(text))(t)
	must.OK(t, stored.CheckIncludes(additions))
	must.OK(t, stored.CheckIncludes(Policy{Files: listOf("/usr/bin/ls"), Excludes: []string{BootAggregateExclusion}}))
	if want := (Origin{Additions: "base", Agent: "uuid", Digest: additions.Digest()}); stored.Origin != want {
		t.Errorf("got %+v, want %+v", stored.Origin, want)
	}
	if diff := cmp.Diff(decodeAny(t, []byte(fullPolicy))["ima"], decodeAny(t, text)["ima"]); diff != "" {
		t.Error(diff)
	}
	if len(additions.Files) != 2 || len(additions.Excludes) != 1 {
		t.Errorf("the additions have changed: %+v", additions)
	}
}

func TestDigestChangesOnlyWithRules(t *testing.T) {
	digestOf := func(text string) string { return must.Get(ParsePolicy([]byte(text)))(t).Digest() }
	for part, isRule := range map[string]bool{"bb": true, "/opt/": true, "cc": true, "dd": true, ".evm": true, "a2V5": true, "2026": false, "site": false} {
		if changed := digestOf(strings.Replace(fullPolicy, part, "ee", 1)) != digestOf(fullPolicy); changed != isRule {
			t.Errorf("a change of %q changes the digest: %t", part, changed)
		}
	}
}

// verifyScript does what the verifier does when it stores a policy, and when it checks each of several logs.
const verifyScript = `import json, logging, sys
from keylime.agentstates import AgentAttestState
from keylime.ima import ima
logging.disable()
policy, *lines = json.load(sys.stdin)
ima.verify_runtime_policy(policy.encode(), None, verify_sig=False)
assert ima.runtime_policy_db_contents("name", policy)["generator"] > ima.RUNTIME_POLICY_GENERATOR.EmptyAllowList
print(json.dumps([not ima.process_measurement_list(AgentAttestState("a"), [line], ima.deserialize_runtime_policy(policy))[1] for line in lines]))`

// logLineOf returns an entry with a valid template hash.
func logLineOf(t *testing.T, e Entry) string {
	t.Helper()
	var template []byte
	for _, field := range []string{"sha256:\x00" + string(must.Get(hex.DecodeString(e.Digest))(t)), e.Path + "\x00"} {
		template = binary.LittleEndian.AppendUint32(template, uint32(len(field)))
		template = append(template, field...)
	}
	return fmt.Sprintf("10 %x ima-ng sha256:%s %s", sha1.Sum(template), e.Digest, e.Path)
}

func TestKeylimeAppliesHostPolicyAsMatcherDoes(t *testing.T) {
	testenv.Require(t, testnet.Setup())
	additions := Policy{Files: listOf(Marker("omen-agent", "amd64", "1:2.0"), "/usr/local/bin/l'été")}
	packages := listOf("/usr/bin/ls")
	for tool := range toolExcludes {
		packages[Entry{Path: tool, Digest: testDigest}] = true
	}
	policy := HostPolicy(additions, packages, Origin{Additions: "omen-local", Agent: "uuid"})
	other := strings.Repeat("b", 64)
	input := []string{string(must.Get(policy.Encode())(t))}
	var want []bool
	for e, isAllowed := range map[Entry]bool{
		{"/usr/bin/ls", testDigest}: true, {"/usr/local/bin/l'été", testDigest}: true, {BootAggregate, other}: true,
		{"/etc/console-setup/cached_setup_font.sh", other}: true, {"/var/spool/postfix/lib/libnss_files.so.2", other}: true,
		{"/usr/bin/ls", other}: false, {"/tmp/ls", testDigest}: false, {"/tmp/var/lib/dkms/x", other}: false,
	} {
		line := logLineOf(t, e)
		if missing := must.Get(Compare(t.Context(), policy, line))(t).Missing; (len(missing) == 0) != isAllowed {
			t.Errorf("%v: the matcher finds %v", e, missing)
		}
		input = append(input, line)
		want = append(want, isAllowed)
	}
	command := exec.CommandContext(t.Context(), must.Get(testnet.FindTools())(t).Venv+"/bin/python", "-c", verifyScript)
	command.Stdin = bytes.NewReader(must.Get(json.Marshal(input))(t))
	command.Stderr = t.Output()
	var got []bool
	must.OK(t, json.Unmarshal(must.Get(command.Output())(t), &got))
	if !cmp.Equal(got, want) {
		t.Errorf("Keylime's verdicts are %v, want %v, for %q", got, want, input[1:])
	}
}

// FuzzParsePolicy checks that a stored policy has the rules of the original, and does not change again.
func FuzzParsePolicy(f *testing.F) {
	for _, seed := range []string{fullPolicy, `null`, `{"meta": null, "excludes": null}`, `{"meta": {"generator": 1, "omen": {"agent": "a"}}}`, `{"signatures": [], "payload": "e30="}`} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		policy, err := ParseEnforced(text)
		if err != nil {
			return
		}
		encoded := must.Get(policy.Encode())(t)
		stored := must.Get(ParsePolicy(encoded))(t)
		must.OK(t, stored.CheckIncludes(policy))
		must.OK(t, policy.CheckIncludes(stored))
		if again := must.Get(stored.Encode())(t); !bytes.Equal(again, encoded) || stored.IsPlaceholder() {
			t.Errorf("%s becomes %s", encoded, again)
		}
	})
}
