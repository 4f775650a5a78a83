// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

// sourcesScript creates an image, a .deb and an .rpm, each with its own version of one program. The
// program's name needs escaping in JSON.
const sourcesScript = `umask 022
for name in image deb rpm; do
	mkdir -p $name/usr/bin
	printf $name >"$name/usr/bin/l'été"
	chmod +x $name/usr/bin/*
done
mkdir deb/DEBIAN
printf 'Package: tool\nVersion: 2\nArchitecture: all\n' >deb/DEBIAN/control
dpkg-deb --build deb tool.deb
printf '%s\n' 'Name: tool' 'Version: 3' 'Release: 1' 'Summary: x' 'License: x' %description %install "cp -a $PWD/rpm/usr %{buildroot}" %files /usr >spec
rpmbuild -bb --define "_topdir $PWD" --define "_tmppath $PWD" --define '_rpmfilename tool.rpm' spec`

func TestPolicyKeepsEveryVersion(t *testing.T) {
	network := must.Get(testnet.New())(t)
	t.Cleanup(func() { must.OK(t, network.Close()) })
	host := must.Get(network.AddHost(t.Context(), "spire", testnet.SpireIP))(t)
	must.OK(t, network.InstallKeylime(t.Context(), host, testnet.Verifier, testnet.Tenant))
	prefix := fmt.Sprintf("cd /run; export HOME=/run PATH=%q:%q:$PATH\n", network.Tools.Bin, network.Tools.Venv+"/bin")
	expect := func(code int, command string, texts ...string) {
		t.Helper()
		result := must.Get(host.Run(t.Context(), "sh", "-ec", prefix+command))(t)
		output := result.Stdout + result.Stderr
		if result.Code != code {
			t.Fatalf("%s exited with %d, want %d:\n%s", command, result.Code, code, output)
		}
		for _, text := range texts {
			if !strings.Contains(output, text) {
				t.Errorf("%s does not print %q:\n%s", command, text, output)
			}
		}
	}
	expect(0, sourcesScript)
	expect(1, "omen runtime-policy create base image", "connect to the verifier: ", "on the tenant's host")

	verifier := must.Get(host.Start("/var/log/keylime/verifier.log", "keylime_verifier"))(t)
	must.OK(t, verifier.WaitUntil(t.Context(), func(ctx context.Context) error {
		_, err := host.MustRun(ctx, "keylime_tenant", "-c", "listruntimepolicy")
		return err
	}))
	expect(1, "omen runtime-policy add base tool.deb", `has no runtime policy "base"`)
	expect(1, "sha256sum /run/spec | omen runtime-policy add --output json -- base - >/dev/null", "omen: error: "+keylimetenant.ErrNoPolicy.Error())
	expect(1, "omen runtime-policy create ../base image", "not a policy name")
	expect(0, "omen runtime-policy create base image", "with 1 digest.")
	expect(1, "omen runtime-policy create base tool.deb", "already has")
	expect(1, "omen runtime-policy add base tool.deb spec", "read spec: line 1 is not")
	expect(0, "omen runtime-policy add base tool.deb RPMS/tool.rpm", "added 2 digests, 3 in total")
	expect(0, "omen runtime-policy add base tool.deb --json", `"added": 0`, `"total": 3`, `"in_use": true`)

	digest := func(content string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(content))) }
	expect(0, "keylime_tenant -c showruntimepolicy --runtime-policy-name base", digest("image"), digest("deb"), digest("rpm"), "boot_aggregate$")

	expect(0, `echo >'a\x2db'; sha256sum /run/a*x2db | omen runtime-policy create piped -`, "with 1 digest.")
	expect(0, "sha256sum --tag /run/a*x2db | omen runtime-policy add piped /dev/stdin", "added 0 digests")

	expect(2, "omen runtime-policy add base", "expected a source")
	expect(1, "omen runtime-policy add base --ima-key spec", "not a single certificate")
	expect(1, "omen runtime-policy check other "+testnet.AgentUUID, "has no runtime policy")
	expect(0, guideFilesScript)
	// The user keylime may own this file, which Python would evaluate as root.
	const logging = "/etc/keylime/logging.conf.d/60-log.conf"
	must.OK(t, host.WriteFile(logging, []byte("[handler_consoleHandler]\nclass = FileHandler\nargs = ('/run/marker',)\n"), 0o644))
	additions := guideCommands(t, "docs/keylime.md#allow-your-own-files", "docs/keylime.md#allow-a-local-package",
		"docs/keylime.md#exclude-generated-programs", "docs/reference/runtime-policies.md#allow-signed-files")
	expect(0, strings.ReplaceAll(additions, "node1", "base"), `"/usr/local/bin/after-renewal"`, "added 1 digest, 4 in total", "Added the exclusion /root/", "Added 1 signing key")
	expect(0, "test ! -e marker; keylime-policy --help; rm marker "+logging)
	expect(0, updateScript+"omen runtime-policy add base updates/tool.deb", "added 1 digest, 5 in total")

	t.Log("a signed policy is accepted only if it needs no change")
	expect(0, signedPolicyScript)
	expect(0, "omen runtime-policy add signed image", "added 0 digests")
	expect(1, "omen runtime-policy add signed tool.deb", "it is signed")

	t.Log("a replacement needs consent")
	for _, flags := range []string{"", "--json"} {
		expect(2, "omen runtime-policy create --replace piped image "+flags, "it lacks 1 digest", "use --yes")
	}
	const replaceInTerminal = " | script -qec 'omen runtime-policy create --replace piped image' /dev/null"
	expect(1, "echo n"+replaceInTerminal, "it lacks 1 digest", "Replace the policy?")
	expect(0, "echo y"+replaceInTerminal, "it lacks 1 digest", "Created")
	expect(0, "echo n"+replaceInTerminal, "Created") // drops nothing

	expect(0, strings.Replace(guideCommands(t, "docs/reference/runtime-policies.md#remove-old-versions"), "--replace", "--replace --yes", 1), "with 3 digests", "it lacks 2 digests, 1 signing key, the exclusion", "stay attested for now", "still run the old versions")

	testExportAndImport(t, expect)
	testPolicyOfKeylimesTool(t, expect)
	testAdditions(t, expect)
}

// guideCommands returns the commands in sections of the manual, with paths that the test can write to.
func guideCommands(t *testing.T, links ...string) (script string) {
	t.Helper()
	for _, link := range links {
		for line := range strings.Lines(string(must.Get(mdtest.ReadPage("../../" + link))(t))) {
			if host, command, _ := strings.Cut(line, "# "); host == "bao" || host == "keylime" {
				script += command
			}
		}
	}
	return strings.NewReplacer("/mnt/", "/run/", "/srv/", "/run/").Replace(script)
}

// signedPolicyScript stores a signed policy that allows the image.
const signedPolicyScript = `printf image | sha256sum | sed "s|-|/usr/bin/l'été|" >signed.sha256
keylime-policy create runtime --allowlist signed.sha256 --output unsigned.json
keylime-policy sign runtime --runtime-policy unsigned.json --backend ecdsa --keypath signing.key --output signed.json
openssl pkey -in signing.key -pubout -out signing.pub
keylime_tenant -c addruntimepolicy --runtime-policy-name signed --runtime-policy signed.json --runtime-policy-sig-key signing.pub`

const guideFilesScript = `mkdir -p files/usr/local/bin
echo '#!/bin/sh' >files/usr/local/bin/after-renewal
cp -r files/usr/local/bin scripts
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ima.key -subj /CN=ima -outform DER -out ima.der`

// updateScript creates the package files of the manual's examples.
const updateScript = `umask 022
mkdir updates
printf update >"deb/usr/bin/l'été"
sed -i 's/: 2/: 1:4/' deb/DEBIAN/control
dpkg-deb --build deb updates/tool.deb
cp updates/tool.deb omen-agent_1_amd64.deb
`

// foreignPolicyScript stores a policy from keylime-policy, with a signing key and rules that omen does not create.
const foreignPolicyScript = `keylime-policy create runtime --allowlist signed.sha256 --ignored-keyrings .evm --add-ima-signature-verification-key signing.pub --output plain.json
jq '.release = 7 | .keyrings = {".ima": [.digests[][]]} | ."ima-buf" = .keyrings | .ima.log_hash_alg = "sha256"' plain.json >foreign.json
keylime_tenant -c addruntimepolicy --runtime-policy-name foreign --runtime-policy foreign.json
`

func testPolicyOfKeylimesTool(t *testing.T, expect func(code int, command string, texts ...string)) {
	t.Log("an addition keeps every field that Keylime's tool has written")
	const show = "verifier foreign | jq -r .results.runtime_policy"
	expect(0, foreignPolicyScript+"omen runtime-policy add foreign tool.deb", "added 1 digest, 2 in total")
	expect(0, rawAPIScript+`rest='del(.digests, .meta.timestamp)'; jq -S "$rest" foreign.json >want; `+show+` | jq -S "$rest" | diff want -`)
	expect(0, "omen runtime-policy add foreign --ima-key ima.der", "Added 1 signing key")
	expect(0, rawAPIScript+show+` | jq -r '."verification-keys" | fromjson | "\(.keyids | length) IDs, \(.pubkeys | length) keys"'`, "2 IDs, 2 keys")
	expect(1, `omen runtime-policy add foreign --exclude '/opt/[\w-.]'`, "the verifier rejects")
}

func testAdditions(t *testing.T, expect func(code int, command string, texts ...string)) {
	t.Log("the first addition creates omen-local, which records the package file")
	expect(0, "omen runtime-policy add omen-local updates/tool.deb", "added 1 digest, 1 in total")
	expect(0, rawAPIScript+`marker=$(verifier omen-local | jq -r '.results.runtime_policy | fromjson | .digests["deb:tool:all:1:4"][]')
echo "$marker  updates/tool.deb" | sha256sum --check`, "OK")
	expect(1, "omen runtime-policy create omen-host-"+strings.Repeat("1", 64)+" image", "Omen builds the policies")
}
