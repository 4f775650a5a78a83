// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

// sourcesScript creates an image, a .deb and an .rpm, each with its own version of one program. The
// program's name needs escaping in both JSON and Python.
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
	expect(1, "omen runtime-policy create base image", "keylime_tenant: exit status 1: ", "on the tenant's host")

	verifier := must.Get(host.Start("/var/log/keylime/verifier.log", "keylime_verifier"))(t)
	must.OK(t, verifier.WaitUntil(t.Context(), func(ctx context.Context) error {
		_, err := host.MustRun(ctx, "keylime_tenant", "-c", "listruntimepolicy")
		return err
	}))
	expect(1, "omen runtime-policy add base tool.deb", `has no runtime policy "base"`)
	expect(1, "omen runtime-policy create ../base image", "not a policy name")
	expect(0, "omen runtime-policy create base image", "with 1 digest.")
	expect(1, "omen runtime-policy create base tool.deb", "already has")
	expect(1, "omen runtime-policy add base tool.deb spec", "read spec: not a .deb")
	expect(0, "omen runtime-policy add base tool.deb RPMS/tool.rpm", "added 2 digests, 3 in total")
	expect(0, "omen runtime-policy add base tool.deb --json", `"added": 0`, `"total": 3`)

	digest := func(content string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(content))) }
	expect(0, "keylime_tenant -c showruntimepolicy --runtime-policy-name base", digest("image"), digest("deb"), digest("rpm"), "boot_aggregate$")
}
