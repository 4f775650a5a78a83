// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	secretsDir = "/run/omen-agent/secrets"
	copiesDir  = "/var/lib/omen-agent/state/secrets"
	toldFile   = "/run/told" // what restic's reload command found, a line each time
	marked     = "VALUE-"    // how each value begins
)

// secretTables are two secrets. The first has another reader, who is told.
const secretTables = `
[[secret]]
name     = "restic"
owner    = "keylime:keylime"
key_mode = "0640"
[secret.service]
reload = ["/bin/sh", "-c", "(cat /run/omen-agent/secrets/restic/*; echo) >>/run/told"]

[[secret]]
name = "wifi"
`

// A secretHost is a host that may read the secrets restic and wifi.
type secretHost struct {
	*machine
	ctx  context.Context
	head string // of agent.toml
}

// newSecretHost is for a test that has the lab for itself.
func newSecretHost(t *testing.T, name string, certificates bool) *secretHost {
	t.Helper()
	ctx, l := shared(t)
	h := &secretHost{machine: l.add(ctx, t, name, testnet.Tenant), ctx: ctx}
	l.write(ctx, t, "sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": "2"}})
	t.Cleanup(func() { l.remove(context.WithoutCancel(ctx), t, "sys/mounts/kv") })
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error { // the mount refuses until it has set itself up
		_, err := l.World.Bao.Write(ctx, "kv/config", map[string]any{"max_versions": 5})
		return err
	}))
	h.allow(t, "restic", "wifi")
	if h.head = h.AgentTOML(h.certificates); !certificates {
		h.head, _, _ = strings.Cut(h.head, "[keylime]")
	}
	h.configure(t, secretTables)
	h.put(t, "hosts/"+name+"/restic", "password", "1")
	h.put(t, "shared/wifi", "psk", "shared")
	return h
}

// allow writes the policy as omen apply does.
func (h *secretHost) allow(t *testing.T, names ...string) {
	t.Helper()
	path := "sys/policies/acl/omen-host-" + h.Name
	policy, _, _ := strings.Cut(h.lab.read(h.ctx, t, path)["policy"].(string), "\n# secrets")
	policy += fmt.Sprintf("\n# secrets\npath %q { capabilities = [\"update\"] }\n", "auth/tpm/host/"+h.Name+"/report")
	for _, name := range names {
		for _, folder := range []string{"hosts/" + h.Name, "shared"} {
			policy += fmt.Sprintf("path %q { capabilities = [\"read\"] }\n", "kv/data/"+folder+"/"+name)
		}
	}
	h.lab.write(h.ctx, t, path, map[string]any{"policy": policy})
}

func (h *secretHost) configure(t *testing.T, tables string) {
	t.Helper()
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(h.head+tables), 0o644))
}

// put writes a secret of keys and values, in turn.
func (h *secretHost) put(t *testing.T, path string, pairs ...string) {
	t.Helper()
	data := map[string]any{}
	for i := 0; i < len(pairs); i += 2 {
		data[pairs[i]] = marked + pairs[i+1]
	}
	h.lab.write(h.ctx, t, "kv/data/"+path, map[string]any{"data": data})
}

// run wants a command to end with this code, to say these things, and to say no value and no token.
func (h *secretHost) run(t *testing.T, code int, command string, says ...string) {
	t.Helper()
	r := agent(h.ctx, t, h.Host, append([]string{"--log-level", "debug"}, strings.Fields(command)...)...)
	said := strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
	if r.Code != code || strings.Contains(said, marked) || strings.Contains(said, batchToken) {
		t.Fatalf("%s: exit code %d\n%s%s", command, r.Code, r.Stdout, r.Stderr)
	}
	for _, text := range says {
		if !strings.Contains(said, text) {
			t.Errorf("%s does not say %q:\n%s%s", command, text, r.Stdout, r.Stderr)
		}
	}
}

func (h *secretHost) shell(t *testing.T, script string) string {
	t.Helper()
	return strings.TrimSpace(must.Get(h.Must(h.ctx, "sh", "-c", script))(t).Stdout)
}

// files lists all files of secrets with their values: "restic/password=1 wifi/psk=shared".
func (h *secretHost) files(t *testing.T) string {
	t.Helper()
	all := h.shell(t, "cd "+secretsDir+` 2>/dev/null || exit 0; find * -type f 2>/dev/null | sort | while read f; do echo "$f=$(cat $f)"; done`)
	return strings.Join(strings.Fields(strings.ReplaceAll(all, marked, "")), " ")
}

// want wants these files, and a sealed copy of just their secrets.
func (h *secretHost) want(t *testing.T, files string) {
	t.Helper()
	if got := h.files(t); got != files {
		t.Errorf("files: %q, not %q", got, files)
	}
	if folders, copies := h.shell(t, "ls "+secretsDir+" || true"), h.shell(t, "ls -A "+copiesDir+" || true"); folders != copies {
		t.Errorf("folders %q, and sealed copies %q", folders, copies)
	}
}

func (h *secretHost) awaitFiles(t *testing.T, files string) {
	t.Helper()
	must.OK(t, wait.Poll(h.ctx, func(context.Context) error {
		if got := h.files(t); got != files {
			return errors.New("files: " + got)
		}
		return nil
	}))
}

// wantTold wants what the reload command has found since the last call.
func (h *secretHost) wantTold(t *testing.T, want string) {
	t.Helper()
	got := h.shell(t, "touch "+toldFile+"; cat "+toldFile+"; rm "+toldFile)
	if got = strings.ReplaceAll(got, marked, ""); got != want {
		t.Errorf("the service was told %q, not %q", got, want)
	}
}

// wantReported wants the states that OpenBao has, and whether it has the alarm.
func (h *secretHost) wantReported(t *testing.T, restic, wifi string, alarm bool) {
	t.Helper()
	text := string(must.Get(json.Marshal(h.lab.read(h.ctx, t, "auth/tpm/host/"+h.Name)))(t))
	want := fmt.Sprintf(`[{"name":"restic","state":%q},{"name":"wifi","state":%q}]`, restic, wifi)
	if !strings.Contains(text, want) || strings.Contains(text, `"kind":"secret"`) != alarm {
		t.Errorf("OpenBao has %s", text)
	}
}

func (h *secretHost) reboot(t *testing.T) {
	t.Helper()
	h.shell(t, "rm -r /run/omen-agent")
	must.OK(t, h.TPM.Reboot())
}

// wantNoLeak wants no token in any file, and values only in their own.
func (h *secretHost) wantNoLeak(t *testing.T) {
	t.Helper()
	found := h.shell(t, fmt.Sprintf(`find /etc /var/lib /var/log /run -xdev -type f -newerct @%d ! -path '%s/*/*' ! -path %s -exec grep -lF -e %s -e %s -e VkFMVUUt {} + || true`,
		h.lab.born.Unix(), secretsDir, toldFile, marked, batchToken))
	if found != "" {
		t.Errorf("a value or a token is in %s", found)
	}
}

// halfway starts omen-agent secrets, and keeps it between its two secrets until goOn is called: it
// cannot save what became of the first.
func (h *secretHost) halfway(t *testing.T, files string) (command *testnet.Process, goOn func()) {
	t.Helper()
	holder := must.Get(h.Start("/var/log/holder.log", "flock", "/var/lib/omen-agent/state", "sh", "-c", "touch /run/held; exec tail -f /dev/null"))(t)
	goOn = sync.OnceFunc(func() { must.OK(t, holder.Stop(10*time.Second)) })
	t.Cleanup(goOn)
	must.OK(t, holder.Await(h.ctx, func(ctx context.Context) error { _, err := h.Must(ctx, "rm", "/run/held"); return err }))
	command = must.Get(h.Start("/var/log/secrets.log", "/usr/bin/omen-agent", "secrets"))(t)
	t.Cleanup(func() { must.OK(t, command.Stop(10*time.Second)) })
	h.awaitFiles(t, files)
	return command, goOn
}

// TestSecrets is the life of two secrets on a host with a certificate.
func TestSecrets(t *testing.T) {
	h := newSecretHost(t, "secrets", true)
	ctx, l := h.ctx, h.lab
	const restic, ownWifi = "hosts/secrets/restic", "hosts/secrets/wifi"

	t.Log("the first value comes with the login of the renewal")
	h.run(t, 0, "renew", "secret restic "+secretsDir+"/restic: password")
	h.want(t, "restic/password=1 wifi/psk=shared")
	h.wantTold(t, "1")
	h.wantReported(t, "present", "present", false)
	if modes := h.shell(t, "cd "+secretsDir+"; stat -c '%U:%G %a' . restic restic/password wifi/psk "+copiesDir+"/wifi | xargs"); l.logins(t, h.Name) != 1 ||
		modes != "root:root 711 root:keylime 751 keylime:keylime 640 root:root 600 root:root 600" {
		t.Errorf("%d logins, and files of %s", l.logins(t, h.Name), modes)
	}

	t.Log("no change: nothing is written")
	const identify = "stat -c '%i %z' " + secretsDir + "/*/* " + copiesDir + "/*"
	before := h.shell(t, identify)
	if h.run(t, 0, "secrets"); h.shell(t, identify) != before {
		t.Error("files were written")
	}
	h.wantTold(t, "")

	t.Log("a change of two keys is told once; the host's own value comes before the shared one")
	h.put(t, restic, "password", "2", "repository", "r")
	h.put(t, ownWifi, "psk", "own")
	h.run(t, 0, "secrets")
	h.want(t, "restic/password=2 restic/repository=r wifi/psk=own")
	h.wantTold(t, "2r")
	h.run(t, 0, "status", "kv/"+ownWifi)

	t.Log("a key goes; so does what the owner has written, and an own value that was deleted")
	h.put(t, restic, "password", "2")
	h.shell(t, "echo spoiled >"+secretsDir+"/restic/password")
	l.remove(ctx, t, "kv/data/"+ownWifi)
	h.run(t, 0, "secrets")
	h.want(t, "restic/password=2 wifi/psk=shared")
	h.wantTold(t, "2")

	t.Log("a value that cannot be used leaves the last one, and stops neither another secret nor a renewal")
	for says, pair := range map[string][]string{
		`key "../../etc/x" is not the name of a file`: {"../../etc/x", "3"},
		"its values have more than 65536 bytes":       {"password", strings.Repeat("3", 70_000)},
	} {
		h.put(t, restic, pair...)
		h.put(t, "shared/wifi", "psk", fmt.Sprint(len(says)))
		h.run(t, 6, "secrets", "secret restic:", says, "correct the secret in OpenBao")
		h.want(t, fmt.Sprintf("restic/password=2 wifi/psk=%d", len(says)))
	}
	h.wantReported(t, "failed", "present", true)
	h.put(t, "shared/wifi", "psk", "shared")
	h.run(t, 0, "renew", "restic FAILED")
	h.run(t, 0, "status", "WARNING", "secret restic: FAILED", "remedy correct the secret")
	h.reboot(t)
	h.run(t, 0, "unseal", "secrets restic, wifi")
	h.want(t, "restic/password=2 wifi/psk=shared")
	h.wantTold(t, "")

	t.Log("an owner that does not exist")
	h.put(t, restic, "password", "3")
	h.configure(t, strings.Replace(secretTables, "keylime:keylime", "nobody-here", 1))
	h.run(t, 7, "secrets", `secret restic: its owner: unknown user or group "nobody-here"`)
	h.want(t, "restic/password=2 wifi/psk=shared")
	h.configure(t, secretTables)
	h.run(t, 0, "secrets")
	h.wantTold(t, "3")
	h.wantReported(t, "present", "present", false)

	t.Log("a deletion, and a policy that does not allow it any more")
	l.remove(ctx, t, "kv/data/"+restic)
	h.run(t, 0, "secrets", "restic no value in OpenBao")
	h.want(t, "wifi/psk=shared")
	h.wantReported(t, "absent", "present", true)
	h.put(t, restic, "password", "4")
	h.allow(t, "restic")
	h.run(t, 0, "secrets", "wifi the policy of this host does not allow it")
	h.want(t, "restic/password=4")
	h.allow(t, "restic", "wifi")

	t.Log("another host's secret")
	h.put(t, "hosts/other/restic", "password", "other")
	h.put(t, "shared/vpn", "key", "other")
	token := strings.TrimSpace(agent(ctx, t, h.Host, "login", "--print").Stdout)
	for path, allowed := range map[string]bool{restic: true, "hosts/other/restic": false, "shared/vpn": false} {
		if _, err := l.client(t, token).Logical().ReadWithContext(ctx, "kv/data/"+path); denied(err) == allowed {
			t.Errorf("read %s: %v", path, err)
		}
	}
	h.configure(t, secretTables+"[[secret]]\nname = \"vpn\"\n")
	h.run(t, 0, "secrets", "vpn the policy of this host does not allow it")
	h.want(t, "restic/password=4 wifi/psk=shared")
	h.wantNoLeak(t)

	t.Log("a quarantine takes all, at a renewal too")
	for _, command := range []string{"secrets", "renew"} {
		l.write(ctx, t, "auth/tpm/host/secrets/quarantine", nil)
		h.run(t, 3, command, "host-disabled")
		h.want(t, "")
		h.run(t, 0, "status", "secrets are removed: OpenBao refused this host: host-disabled")
		l.write(ctx, t, "auth/tpm/host/secrets/enable", nil)
		h.run(t, 0, command)
		h.want(t, "restic/password=4 wifi/psk=shared")
	}

	t.Log("what agent.toml does not name goes, and uninstall takes the rest")
	h.configure(t, "[[secret]]\nname = \"wifi\"\n")
	h.run(t, 0, "secrets")
	h.want(t, "wifi/psk=shared")
	h.configure(t, "")
	if h.run(t, 0, "uninstall"); h.Exists(secretsDir) || h.Exists(copiesDir) {
		t.Error("folders of secrets are left")
	}
}

// TestSecretsInterrupted: commands at once, a command that is killed, and OpenBao away.
func TestSecretsInterrupted(t *testing.T) {
	h := newSecretHost(t, "interrupted", false)
	const restic = "hosts/interrupted/restic"
	h.run(t, 0, "renew")
	h.wantTold(t, "1")

	t.Log("three commands at once tell the service once")
	h.put(t, restic, "password", "2")
	h.shell(t, "omen-agent secrets & a=$!; omen-agent secrets & b=$!; omen-agent secrets && wait $a && wait $b")
	h.wantTold(t, "2")

	t.Log("killed between writing and telling: the next command tells")
	h.put(t, restic, "password", "3")
	command, goOn := h.halfway(t, "restic/password=3 wifi/psk=shared")
	must.OK(t, command.Signal(syscall.SIGKILL))
	<-command.Ended()
	goOn()
	h.wantTold(t, "")
	h.run(t, 0, "secrets")
	h.wantTold(t, "3")

	t.Log("OpenBao is killed between two secrets: the first is new, and the second stays")
	h.put(t, restic, "password", "4")
	h.put(t, "shared/wifi", "psk", "later")
	command, goOn = h.halfway(t, "restic/password=4 wifi/psk=shared")
	start := sync.OnceFunc(func() { must.OK(t, h.lab.World.Bao.Start(context.WithoutCancel(h.ctx))) })
	t.Cleanup(start)
	must.OK(t, h.lab.World.Bao.Process.Signal(syscall.SIGKILL))
	must.OK(t, h.lab.World.Bao.Stop())
	goOn()
	<-command.Ended()
	h.want(t, "restic/password=4 wifi/psk=shared")
	h.wantTold(t, "4")
	h.run(t, 0, "status", "INFO", "secret wifi: https://")

	t.Log("away is not gone, also over a reboot")
	h.run(t, 4, "secrets", "unreachable")
	h.reboot(t)
	h.run(t, 0, "status", "restic: not unsealed since the boot")
	h.run(t, 0, "unseal", "secrets restic, wifi")
	h.run(t, 0, "unseal", "secrets nothing")
	h.want(t, "restic/password=4 wifi/psk=shared")
	start()
	h.run(t, 0, "secrets")
	h.want(t, "restic/password=4 wifi/psk=later")
	h.wantTold(t, "")
	h.wantNoLeak(t)

	t.Log("a host that OpenBao does not know any more")
	h.lab.remove(h.ctx, t, "auth/tpm/host/interrupted")
	h.run(t, 3, "secrets")
	h.want(t, "")
	h.run(t, 0, "uninstall")
}

// TestSecretsAndBootStates: a host without a certificate, whose firmware changes.
func TestSecretsAndBootStates(t *testing.T) {
	h := newSecretHost(t, "states", false)
	const all = "restic/password=1 wifi/psk=shared"
	d := startRun(h.ctx, t, h.Host)
	awaitLog(h.ctx, t, h.Host, "next renewal at")
	d.terminate(h.ctx, t)
	h.want(t, all)
	h.wantReported(t, "present", "present", false)
	if logins := h.lab.logins(t, h.Name); logins > 2 { // the renewal, and perhaps a check-in
		t.Errorf("%d logins", logins)
	}

	t.Log("in a state that nobody announced they stay shut, until OpenBao accepts it")
	h.reboot(t)
	changed := h.event(t)
	h.run(t, 6, "unseal", "secret restic: PCR [7] changed")
	if h.run(t, 3, "secrets", "boot-policy"); h.files(t) != "" || !h.Exists(copiesDir+"/wifi") {
		t.Errorf("files %q, or the sealed copy is gone", h.files(t))
	}
	h.enrol(h.ctx, t)
	h.shell(t, ": >"+runLog)
	d = startRun(h.ctx, t, h.Host)
	awaitLog(h.ctx, t, h.Host, "services can start")
	h.want(t, all)
	d.terminate(h.ctx, t)

	t.Log("an announced state, also for a secret whose newest value cannot be used")
	h.reboot(t)
	h.enrol(h.ctx, t)
	h.run(t, 7, "doctor", "not unsealed since the boot", "omen-agent secrets")
	h.run(t, 0, "secrets")
	h.run(t, 0, "doctor --all", "/restic: password")
	h.put(t, "shared/wifi", "/", "bad")
	h.run(t, 0, fmt.Sprintf("announce 7=%x", changed))
	h.reboot(t)
	h.event(t)
	h.run(t, 0, "unseal")
	h.want(t, all)

	t.Log("a damaged copy stops no other")
	h.reboot(t)
	h.shell(t, "cp "+copiesDir+"/wifi "+copiesDir+"/restic")
	h.run(t, 6, "unseal", "secret restic: its sealed copy is damaged", "secrets wifi")
	h.run(t, 6, "secrets")
	h.reboot(t)
	h.run(t, 0, "unseal")
	h.want(t, all)
	h.wantNoLeak(t)
}

// TestSecretsOfTheDaemon: omen-agent run finds a new value, and a quarantine, by itself. A reload
// brings its next check-in within two minutes.
func TestSecretsOfTheDaemon(t *testing.T) {
	h := newSecretHost(t, "checking", true)
	d := startRun(h.ctx, t, h.Host)
	defer d.terminate(h.ctx, t)
	awaitLog(h.ctx, t, h.Host, "next renewal at")
	h.want(t, "restic/password=1 wifi/psk=shared")
	h.wantTold(t, "1")

	h.put(t, "hosts/checking/restic", "password", "2")
	h.lab.remove(h.ctx, t, "kv/data/shared/wifi")
	d.signal(h.ctx, t, "HUP")
	must.OK(t, wait.Poll(h.ctx, func(context.Context) error {
		if text := fmt.Sprint(h.lab.read(h.ctx, t, "auth/tpm/host/checking")); !strings.Contains(text, "absent") {
			return errors.New("OpenBao has " + text)
		}
		return nil
	}))
	h.want(t, "restic/password=2")
	h.wantTold(t, "2")

	h.lab.write(h.ctx, t, "auth/tpm/host/checking/quarantine", nil)
	d.signal(h.ctx, t, "HUP")
	awaitLog(h.ctx, t, h.Host, "OpenBao refused; an operator")
	h.want(t, "")
	h.wantNoLeak(t)
}
