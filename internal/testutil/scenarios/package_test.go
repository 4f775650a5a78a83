// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// buildPackageScript builds agent.deb as another build of the installed version. Its omen-agent has the
// content from which [testnet.KeylimeAgent.Measure] derives the digest.
const buildPackageScript = `umask 022; mkdir -p deb/DEBIAN deb/usr/bin
printf 'the content of /usr/bin/omen-agent' >deb/usr/bin/omen-agent; chmod +x deb/usr/bin/omen-agent
version=$(omen-agent version | sed 's/^omen-agent v//; s/-/~/')
printf '%s\n' 'Package: omen-agent' "Version: $version-1" "Architecture: $(dpkg --print-architecture)" >deb/DEBIAN/control
dpkg-deb --build deb agent.deb`

func TestPackageIsAllowedBeforeHostGetsIt(t *testing.T) {
	const untilAttested = 9
	env := runSteps(t, FleetSteps()[:untilAttested])
	run := func(code int, command string, texts ...string) string {
		t.Helper()
		result := must.Get(env.operator.Run(t.Context(), command))(t)
		output := result.Stdout + result.Stderr
		if result.Code != code {
			t.Fatalf("%s exited with %d, want %d:\n%s", command, result.Code, code, output)
		}
		for _, text := range texts {
			if !strings.Contains(output, text) {
				t.Errorf("%s does not print %q:\n%s", command, text, output)
			}
		}
		return output
	}
	// The hosts share the test machine's packages, so apt-get only leaves a mark.
	must.OK(t, env.Auth.WriteFile("/usr/bin/apt-get", []byte("#!/bin/sh\ntouch /run/installed\n"), 0o755))
	wantInstallation := func(want bool) {
		t.Helper()
		if got := must.Get(env.Auth.Run(t.Context(), "rm", "/run/installed"))(t).Code == 0; got != want {
			t.Errorf("installed: %t, want %t", got, want)
		}
	}
	run(0, buildPackageScript)
	const apply = "omen apply --yes --package agent.deb auth"

	run(0, apply+" --skip-policy")
	wantInstallation(true)

	run(0, apply, `allow the package in runtime policy "base"`, `added the package to runtime policy "base"`)
	wantInstallation(true)
	must.OK(t, env.agent.Measure("/usr/bin/omen-agent"))
	for range 2 { // the first quote may have been under way
		must.Get(CheckStillAttested(t.Context(), env))(t)
	}

	run(0, `sed 's/"base"/"missing"/' fleet.toml >missing.toml`)
	run(1, apply+" --file missing.toml", `cannot allow it in runtime policy "missing"`, "--skip-policy")
	wantInstallation(false)

	t.Log("the plan reads the policy for a new hook")
	run(0, `echo 'alarm.command = ["/opt/hook"]' >>fleet.toml`)
	run(exitDrift, "omen plan", `which runtime policy "base" does not list`)
	run(0, fmt.Sprintf("echo '%x  /opt/hook' | omen runtime-policy add base -", sha256.Sum256(nil)))
	if output := run(exitDrift, "omen plan"); strings.Contains(output, "runtime-policy add") {
		t.Errorf("the plan warns about a hook that the policy lists:\n%s", output)
	}

	t.Log("a host that gets attest_programs later needs no package file")
	run(0, `rm agent.deb; sed -i '/^alarm.command/d; s/^attest *= "base".*/attest = true\nattest_programs = true/' fleet.toml`)
	run(exitDrift, "omen plan", "allow the package of omen-agent ", `in runtime policy "omen-local"`)
	run(0, "omen apply --yes", "added the package of omen-agent ")
	run(0, "omen runtime-policy export policies; cat policies/omen-local.json", `"deb:omen-agent:`, `"/usr/bin/omen-agent"`)
}
