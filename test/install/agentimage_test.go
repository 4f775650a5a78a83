// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// agentImageHostScript prepares a host without Keylime, and three archives: two versions of an image, and
// what "podman save" would write. systemd does not run here, so a script records the calls of systemctl.
// The tests in test/quickstart use the real systemd.
const agentImageHostScript = `rm -rf /etc/keylime /etc/systemd/system/keylime_agent.service /var/lib/keylime /usr/bin/keylime_agent /usr/local/bin/keylime_agent /opt/keylime-agent
getent group tss || groupadd --system tss
mkdir bin
echo '#!/bin/sh
[ "$1" != cat ] || exec test -e "/etc/systemd/system/$2"
echo "$*" >>calls' >bin/systemctl
chmod +x bin/systemctl
for version in v1 v2; do
	mkdir -p $version/usr/bin $version/etc/keylime
	echo $version | tee $version/usr/bin/keylime_agent $version/etc/keylime/agent.conf $version/only-$version
	chmod +x $version/usr/bin/keylime_agent
	tar -C $version -cf $version.tar .
done
touch manifest.json
tar -cf saved.tar manifest.json
head -c 100000 /dev/zero >v2/large
tar -C v2 -c etc usr large | head -c 50000 >truncated.tar`

// enterAgentImageHost returns a function that runs a shell command on a host whose changes are discarded.
// In that shell, install_agent runs the script under test.
func enterAgentImageHost(t *testing.T) (run func(command string) (output string, ok bool)) {
	t.Helper()
	dir := t.TempDir()
	nstest.Mount(t, "tmpfs", dir, "tmpfs", 0, "")
	for _, lower := range []string{"/etc", "/opt", "/usr", "/var/lib"} {
		nstest.MountOverlay(t, lower, filepath.Join(dir, "layers", lower))
	}
	script := must.Get(filepath.Abs("../../dist/keylime/agent/install.sh"))(t)
	run = func(command string) (string, bool) {
		shell := exec.CommandContext(t.Context(), "sh", "-ec", `install_agent() { sh "$0" "$@"; }; `+command, script)
		shell.Dir = dir
		shell.Env = append(os.Environ(), "PATH="+dir+"/bin:/usr/sbin:/usr/bin")
		output, err := shell.CombinedOutput()
		return strings.TrimSpace(string(output)), err == nil
	}
	if output, ok := run(agentImageHostScript); !ok {
		t.Fatal(output)
	}
	return run
}

func TestAgentImageScriptRefusesWithoutChange(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const listState = "find /opt/keylime* /usr/local/bin/keylime* /etc/keylime /etc/systemd/system/keylime* calls -printf '%p %i %s\n' 2>/dev/null || true"
	for _, tc := range []struct{ name, prepare, archive, want string }{
		{"the site's own directory", "mkdir /opt/keylime-agent; touch /opt/keylime-agent/compose.yaml", "v2.tar", "/opt/keylime-agent exists"},
		{"a packaged agent", "touch /usr/bin/keylime_agent", "v2.tar", "/usr/bin/keylime_agent exists"},
		{"the site's own symlink", "ln -s /srv/missing /usr/local/bin/keylime_agent", "v2.tar", "/usr/local/bin/keylime_agent exists"},
		{"the site's own unit", "touch /etc/systemd/system/keylime_agent.service", "v2.tar", "already has a unit"},
		{"a container's database", "install -D /dev/null /var/lib/keylime/cv_data.sqlite", "v2.tar", "a server that runs as root"},
		{"no group for the TPM", "sed -i /^tss:/d /etc/group", "v2.tar", "tpm-udev"},
		{"a saved image", "install_agent v1.tar", "saved.tar", "podman export"},
		{"a truncated archive", "install_agent v1.tar", "truncated.tar", "tar: "},
	} {
		t.Run(tc.name, func(t *testing.T) {
			run := enterAgentImageHost(t)
			if output, ok := run(tc.prepare); !ok {
				t.Fatal(output)
			}
			before, _ := run(listState)
			if output, ok := run("install_agent " + tc.archive); ok || !strings.Contains(output, tc.want) {
				t.Errorf("got %q, want a refusal with %q", output, tc.want)
			}
			if after, _ := run(listState); after != before {
				t.Errorf("the refusal has changed\n%s\nto\n%s", before, after)
			}
		})
	}
}

func TestAgentImageScriptReplacesOnlyTheImage(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	run := enterAgentImageHost(t)
	output, ok := run(`install_agent v1.tar >/dev/null
		echo edited >/etc/systemd/system/keylime_agent.service
		install_agent v2.tar >/dev/null
		cat /usr/local/bin/keylime_agent /etc/keylime/agent.conf /etc/systemd/system/keylime_agent.service
		echo /opt/keylime-agent*/only-*
		tail -n 1 calls`)
	if want := "v2\nv1\nedited\n/opt/keylime-agent/only-v2\ntry-restart keylime_agent.service"; !ok || output != want {
		t.Errorf("got\n%s\nwant\n%s", output, want)
	}
}
