// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// fakeServersScript extends setupHostScript with servers that append their tag to their database at each start.
// Those with a tag that starts with "bad" never respond, and the tag "absent" has no image. While the file "interrupt"
// names the servers' tag, a request to them ends omen-setup.
const fakeServersScript = `stub podman 'case $1 in
image) test "${3##*:}" != absent ;;
pull | container) false ;;
volume) if [ $2 = exists ]; then test -d volume; else echo "$PWD/volume"; fi ;;
create) echo "${2##*:}" ;;
cp) mkdir "$3" && echo "${2%%:*}" | tee "$3/verifier.conf" >"$3/tenant.conf" ;;
run) ! cmp -s interrupt running || kill "$(cat pid)"; grep -qsv ^bad running ;;
esac'
stub systemctl 'case $* in
"start omen-backup.service") cp running backed-up && test ! -e backup-fails ;;
start*) [ -e running ] || { mkdir -p volume; sed -n "s/^Image=.*://p" /etc/containers/systemd/keylime_verifier.container | tee running >>volume/database; } ;;
stop*) [ -e restarts ] || rm -f running ;;
is-active*) test -e running ;;
is-enabled*) test -e timer ;;
cat*) false ;;
esac'
stub omen 'case $2 in list-attested) printf "a\nb\n" ;; *) grep -vxFf lost; test ! -s lost ;; esac'
stub date '[ "$1" = +%s ] || exit 0; echo >>clock; echo $(($(wc -l <clock) * 100))'
stub sleep true
stub servers 'echo $$ >pid; exec omen-setup keylime-servers ${1:+--tag "$1"}'
touch lost
`

// A serversCase runs commands that prepare the machine, and then the command under test.
type serversCase struct {
	name, prepare, command string
	output                 string // part of the command's output, which ends with its exit code
	state                  string // the running tag, the database, and the two configuration files
}

func runServersCases(t *testing.T, cases []serversCase) {
	const printState = `echo $(cat running) / $(cat volume/database) / $(cat /etc/keylime/verifier.conf /etc/keylime/tenant.conf)`
	dist := must.Get(filepath.Abs("../../dist"))(t)
	nstest.Mount(t, "tmpfs", "/run", "tmpfs", 0, "")
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			run := enterAgentImageHost(t)
			if output, ok := run("dist=" + dist + "\n" + setupHostScript + fakeServersScript + tc.prepare); !ok {
				t.Fatal(output)
			}
			output, _ := run("set +e; rm -f interrupt; " + tc.command + "; echo exit $?")
			if !strings.Contains(output, tc.output) {
				t.Errorf("the output lacks %q:\n%s", tc.output, output)
			}
			if state, _ := run(printState); state != tc.state {
				t.Errorf("the state is %q, want %q, after:\n%s", state, tc.state, output)
			}
		})
	}
}

func TestSetupCorrectsTagOfNewServers(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const wrongTag, started = "! servers bad; ", "are running.\nexit 0"
	runServersCases(t, []serversCase{
		{"another tag", wrongTag + "true", "servers v1 && grep -rh bad /var/lib/omen-setup/keylime/unused.*", "are running.\nbad\nexit 0", "v1 / v1 / v1 v1"},
		{"no tag", wrongTag + "true", "servers", started, "v7.14.3 / v7.14.3 / v7.14.3 v7.14.3"},
		{"a tag without an image", wrongTag + "true", "servers absent", "cannot download", "bad / bad / bad bad"},
		{"edited settings", wrongTag + "echo edited >/etc/keylime/tenant.conf", "servers v1", started, "v1 / v1 / v1 edited"},
		{"servers that came up late", "echo v1 >interrupt; ! servers v1; true", "servers v2", "Attestation goes on", "v2 / v1 v2 / v1 v1"},
		{"servers that Omen has configured", wrongTag + "install -D -m 0644 /dev/null /etc/keylime/verifier.conf.d/50-omen.conf", "servers v1", "do not respond", "bad / bad / bad bad"},
	})
}

func TestSetupUpdatesServers(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const (
		old, unchanged, updated = "servers v1; ", "v1 / v1 / v1 v1", "v2 / v1 v2 / v1 v1"
		rolledBack, succeeds    = "v1 / v1 v1 / v1 v1", "Attestation goes on.\nexit 0"
		registrar               = " /etc/containers/systemd/keylime_registrar.container"
	)
	runServersCases(t, []serversCase{
		{"a new tag", old, "servers v2", succeeds, updated},
		{"no tag", old, "servers", "are running.\nexit 0", unchanged},
		{"files from an earlier build", old + "rm -r /var/lib/omen-setup", "servers v2", succeeds, updated},
		{"a later package", old + "echo '# new' >>/usr/share/omen/keylime/podman/keylime_registrar.container", "servers v2", succeeds, updated},
		{"no response", old, "servers bad", "so v1 runs again", rolledBack},
		{"no image", old, "servers absent", "cannot download", unchanged},
		{"an edited file", old + "echo '# edited' >>" + registrar, "servers v2", "was edited", unchanged},
		{"an edited tag", old + "sed -i s/:v1/:v0/" + registrar, "servers", "another tag than the verifier", unchanged},
		{"a drop-in with an image", old + "mkdir" + registrar + ".d; echo Image=x >" + registrar[1:] + ".d/a.conf", "servers v2", "changes the image", unchanged},
		{"PostgreSQL", old + "echo 'database_url = postgresql://db' >/etc/keylime/registrar.conf", "servers v2", "could not restore it", unchanged},
		{"the nightly backup", old + "touch timer", "servers v2 && cat backed-up", "goes on.\nv1\nexit 0", updated},
		{"a failed backup", old + "touch timer backup-fails", "servers v2", "the backup has failed", unchanged},
		{"a server that starts during the copy", old + "touch restarts", "servers v2", "cannot copy the databases", unchanged},
		{"one lost host", old + "echo a >lost", "servers v2", "do not attest every host", updated},
		{"only lost hosts", old + "printf 'a\\nb\\n' >lost; ! servers v2; true", "servers v1", "are running.\nexit 0", rolledBack},
	})
}

func TestSetupContinuesInterruptedUpdate(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	interrupted := func(tag string) string { return "servers v1; echo " + tag + " >interrupt; ! servers " + tag + "; true" }
	const succeeds = "Attestation goes on.\nexit 0"
	runServersCases(t, []serversCase{
		{"the same tag", interrupted("v2"), "servers v2", succeeds, "v2 / v1 v2 v2 / v1 v1"},
		{"the same bad tag", interrupted("bad"), "servers bad", "so v1 runs again", "v1 / v1 v1 / v1 v1"},
		{"the old tag", interrupted("v2"), "servers v1 && cat /var/lib/omen-setup/keylime/last-update/replaced-data/database", "v1\nv2\nexit 0", "v1 / v1 v1 / v1 v1"},
		{"a corrected tag", interrupted("bad"), "servers v2", succeeds, "v2 / v1 v1 v2 / v1 v1"},
		{"a later tag", interrupted("v2"), "servers v3", succeeds, "v3 / v1 v2 v3 / v1 v1"},
		{"a tag without an image", interrupted("bad"), "servers absent", "cannot download", "bad / v1 bad / v1 v1"},
		{"an interrupted rollback", interrupted("v2") + "; touch /var/lib/omen-setup/keylime/update/rolling-back", "servers", "are running.\nexit 0", "v1 / v1 v1 / v1 v1"},
	})
}
