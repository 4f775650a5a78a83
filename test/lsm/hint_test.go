// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package lsm

import (
	"os"
	"os/exec"
	"regexp"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
)

// The hints in this file change the state of the running kernel. TestMain runs these tests only in
// the guests.

// runHint runs the quoted command in hint that starts with prefix.
func runHint(t *testing.T, hint, prefix string) {
	t.Helper()
	command := regexp.MustCompile(regexp.QuoteMeta(prefix) + `[^"]*`).FindString(hint)
	if command == "" {
		t.Fatalf("%q contains no command that starts with %s", hint, prefix)
	}
	run(t, "sh", "-ec", command)
}

// TestAppArmorHintMakesSealedKeyReadable adds the missing rule to the program's profile, runs the
// hint's reload command, and checks that a sealed key then works.
func TestAppArmorHintMakesSealedKeyReadable(t *testing.T) {
	if os.Getenv(moduleEnv) != "apparmor" {
		t.Log("not applicable: SELinux allows access based on the key's label")
		return
	}
	const profile = "/etc/apparmor.d/local/usr.sbin.named"
	f := newFixture(t, "named")
	f.deliverFirstCertificate()
	hint := errhint.Of(f.deliver(f.newItem(true)).Err)
	must.OK(f.t, os.WriteFile(profile, []byte(install.DefaultRunDir+"/dns/{,**} r,\n"), 0o644))
	t.Cleanup(func() {
		must.OK(f.t, os.WriteFile(profile, nil, 0o644))
		f.run("apparmor_parser", "--replace", "--skip-cache", "/etc/apparmor.d/usr.sbin.named")
	})
	runHint(t, hint, "systemctl reload")
	must.OK(f.t, f.deliver(f.newItem(true)).Err)
	f.wantServed()
}

func TestDoctorWarnsAboutSwap(t *testing.T) {
	if os.Getenv(moduleEnv) != "apparmor" {
		t.Log("not applicable: SELinux does not allow this test to create a swap file")
		return
	}
	const config = "/root/agent.toml"
	const text = "[pki]\nanchor = \"/root/root.pem\"\n[[certificate]]\nname = \"tenant\"\nprofile = \"keylime-tenant\"\ncommon_name = \"tenant.test\"\n"
	must.OK(t, os.WriteFile(config, []byte(text), 0o644))
	must.OK(t, os.WriteFile("/root/root.pem", testca.New(t, "root").RootPEM, 0o644))
	run(t, "sh", "-ec", "umask 077; dd if=/dev/zero of=/swap bs=1M count=4; mkswap /swap; swapon /swap")
	checkMemory := func(want doctor.Status) doctor.Result {
		t.Helper()
		results, err := doctor.Doctor{ConfigPath: config, Only: []string{"memory"}}.Examine(t.Context())
		if err != nil || len(results) != 1 || results[0].Status != want {
			t.Fatalf("%+v, %v; want %s", results, err, want)
		}
		return results[0]
	}
	checkMemory(doctor.Warning)
	must.OK(t, exec.Command("swapoff", "-a").Run())
	checkMemory(doctor.OK)
}
