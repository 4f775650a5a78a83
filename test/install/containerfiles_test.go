// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// containerHostScript installs the files of dist/keylime, which is $0, on a host with a Compose project. No
// engine or systemd runs here, so scripts print the engines' arguments and the units' working directory.
// The tests in test/quickstart use the real programs.
const containerHostScript = `umask 022
rm -rf /etc/keylime /usr/etc/keylime /usr/share/omen /var/lib/keylime-tenant
mkdir -p /usr/share/omen /etc/keylime/logging.conf.d /srv/keylime /srv/other bin
cp -r "$0" /usr/share/omen/keylime
touch /etc/keylime/logging.conf /etc/keylime/logging.conf.d/site.conf /srv/keylime/compose.yaml /srv/keylime/.env /srv/other/file
for engine in docker podman; do
	echo 'echo started "$@"' | install /dev/stdin bin/$engine
done
echo 'echo /srv/keylime' | install /dev/stdin bin/systemctl
for kind in compose podman; do
	install -D "$0/$kind/keylime_tenant.sh" $kind/keylime_tenant
done`

// enterContainerHost returns a function that runs a shell command on a host whose changes are discarded.
func enterContainerHost(t *testing.T) (run func(command string) (output string, ok bool)) {
	t.Helper()
	dist := must.Get(filepath.Abs("../../dist/keylime"))(t)
	dir := t.TempDir()
	nstest.Mount(t, "tmpfs", dir, "tmpfs", 0, "")
	must.OK(t, os.CopyFS(dir+"/dist", os.DirFS(dist))) // the checkout may be in /srv
	for _, lower := range []string{"/etc", "/usr", "/var/lib"} {
		nstest.MountOverlay(t, lower, filepath.Join(dir, "layers", lower))
	}
	for _, empty := range []string{"/run", "/srv"} {
		nstest.Mount(t, "tmpfs", empty, "tmpfs", 0, "mode=0755")
	}
	run = func(command string) (string, bool) {
		shell := exec.CommandContext(t.Context(), "sh", "-ec", command, dir+"/dist")
		shell.Dir = dir
		shell.Env = []string{"PATH=" + dir + "/bin:/usr/sbin:/usr/bin"}
		output, err := shell.CombinedOutput()
		return string(output), err == nil
	}
	if output, ok := run(containerHostScript); !ok {
		t.Fatal(output)
	}
	return run
}

// unitCommands returns a script with the commands that one key of a shipped unit lists.
func unitCommands(t *testing.T, file, key string) (script string) {
	t.Helper()
	for line := range strings.Lines(string(must.Get(os.ReadFile("../../dist/keylime/" + file))(t))) {
		if command, ok := strings.CutPrefix(line, key+"="); ok {
			script += command
		}
	}
	return script
}

func TestContainerFilesMustBeRootsAlone(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	for _, tc := range []struct{ name, prepare, wantRefusal string }{
		{"unchanged", "true", ""},
		{"the Keylime agent's files", "install -o nobody /dev/null /etc/keylime/agent.conf; install -d -o nobody /etc/keylime/certs", ""},
		{"a group that only reads", "chgrp -R nogroup /etc/keylime", ""},
		{"data in the project", "install -d -o nobody /srv/keylime/data", ""},
		{"symlink to root's file", "ln -sf ../other/file /srv/keylime/.env", ""},
		{"sticky parent", "chmod 1777 /srv", ""},

		{"directory's owner", "chown nobody /etc/keylime", "/etc/keylime belongs to the user nobody"},
		{"file's owner", "chown nobody /etc/keylime/logging.conf", "/etc/keylime/logging.conf belongs to"},
		{"drop-in directory", "chmod o+w /etc/keylime/logging.conf.d", "/etc/keylime/logging.conf.d has mode 757"},
		{"drop-in", "chmod g+w /etc/keylime/logging.conf.d/site.conf", "site.conf has mode 664"},
		{"vendor's directory", "install -d -o nobody /usr/etc/keylime", "/usr/etc/keylime belongs to"},
		{"hidden file", "chown nobody /srv/keylime/.env", "/srv/keylime/.env belongs to"},
		{"sticky project", "chmod 1777 /srv/keylime", "/srv/keylime has mode 1777"},
		{"parent", "chmod g+w /srv", "/srv has mode 775"},
		{"symlink's target", "chown nobody /srv/other/file; ln -sf /srv/other/file /etc/keylime/tenant.conf", "/srv/other/file belongs to"},
		{"directory between symlinks", "install -d -o nobody /srv/user; ln -s ../other/file /srv/user/next; ln -sf ../user/next /srv/keylime/.env", "/user belongs to"},
		{"symlink in a sticky directory", "mv /srv/keylime /srv/real; ln -s real /srv/keylime; chown -h nobody /srv/keylime; chmod 1777 /srv", "/srv/keylime belongs to"},
		{"missing target that anyone can create", "chmod 1777 /srv/other; ln -sf /srv/other/missing /srv/keylime/.env", "/srv/other has mode 1777"},
		{"symlink loop", "ln -s loop /srv/keylime/loop", "too many levels"},
		{"control character", `install -o nobody /dev/null "/srv/keylime/$(printf 'a\033b')"`, "/srv/keylime/a?b belongs to"},
		{"readable private directory", "mkdir /var/lib/keylime-tenant", "must have mode 700"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			run := enterContainerHost(t)
			output, ok := run("umask 022; " + tc.prepare + "; compose/keylime_tenant -c cvlist")
			wantStart := tc.wantRefusal == ""
			if ok != wantStart || strings.Contains(output, "started") != wantStart || !strings.Contains(output, tc.wantRefusal) {
				t.Errorf("want the refusal %q, got:\n%s", tc.wantRefusal, output)
			}
		})
	}
}

func TestContainerFilesMustNotBeWritableThroughACL(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	// The attribute that "setfacl -m u:1:rw" stores for a file with mode 0600.
	const acl = "\x02\x00\x00\x00" +
		"\x01\x00\x06\x00\xff\xff\xff\xff" + // the owner
		"\x02\x00\x06\x00\x01\x00\x00\x00" + // the user with ID 1
		"\x04\x00\x00\x00\xff\xff\xff\xff" + // the group
		"\x10\x00\x06\x00\xff\xff\xff\xff" + // the mask
		"\x20\x00\x00\x00\xff\xff\xff\xff" // others
	run := enterContainerHost(t)
	must.OK(t, unix.Setxattr("/srv/keylime/.env", "system.posix_acl_access", []byte(acl), 0))
	if output, ok := run("compose/keylime_tenant"); ok || !strings.Contains(output, ".env has mode 660") {
		t.Errorf("got:\n%s", output)
	}
}

// The registrar's units differ only in their name, which test/doclint checks.
func TestEveryContainerCommandChecksFilesFirst(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const composeUnit = "compose/keylime_verifier.service"
	for _, tc := range []struct{ name, script, path string }{
		{"Podman's tenant", "podman/keylime_tenant", "/etc/keylime"},
		{"Podman's start", unitCommands(t, "podman/keylime_verifier.container", "ExecStartPre"), "/etc/keylime"},
		{"Compose's start checks the configuration", unitCommands(t, composeUnit, "ExecStartPre"), "/etc/keylime"},
		{"Compose's start checks the project", unitCommands(t, composeUnit, "ExecStartPre"), "/srv/keylime"},
		{"Compose's stop", unitCommands(t, composeUnit, "ExecStopPost"), "/srv/keylime"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			run := enterContainerHost(t)
			if output, ok := run(tc.script); !ok {
				t.Fatal(output)
			}
			output, ok := run("chown nobody " + tc.path + "\n" + tc.script)
			if ok || strings.Contains(output, "started") || !strings.Contains(output, tc.path+" belongs to") {
				t.Errorf("got:\n%s", output)
			}
		})
	}
}

func TestTenantContainerGetsOnePrivateDirectory(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	for _, kind := range []string{"compose", "podman"} {
		t.Run(kind, func(t *testing.T) {
			run := enterContainerHost(t)
			tenant := kind + "/keylime_tenant"
			output, ok := run(tenant)
			if !ok || !strings.Contains(output, " /var/lib/keylime-tenant:/var/lib/keylime-tenant ") || strings.Contains(output, "/tmp") {
				t.Errorf("by default:\n%s", output)
			}
			output, ok = run("mkdir -m 0700 /srv/policy; OMEN_TENANT_DIR=/srv/policy " + tenant)
			if !ok || !strings.Contains(output, " /srv/policy:/srv/policy ") || strings.Contains(output, "keylime-tenant") {
				t.Errorf("for omen runtime-policy:\n%s", output)
			}
			if output, ok = run("OMEN_TENANT_DIR=/tmp " + tenant); ok {
				t.Errorf("with /tmp:\n%s", output)
			}
		})
	}
}
