// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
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
	secretsDir        = "/run/omen-agent/secrets"
	sealedCopiesDir   = "/var/lib/omen-agent/state/secrets"
	reloadLogFile     = "/run/reloads" // log of the values that the reload command has seen
	secretValuePrefix = "VALUE-"       // prefix of every secret value
)

// secretsTOML configures two secrets. The secret "restic" is owned by the user keylime and has a
// reload command.
const secretsTOML = `
[[secret]]
name     = "restic"
owner    = "keylime:keylime"
key_mode = "0640"
[secret.service]
reload = ["/bin/sh", "-c", "(cat /run/omen-agent/secrets/restic/*; echo) >>/run/reloads"]

[[secret]]
name = "wifi"
`

// A secretHost is a host whose policy allows it to read the secrets "restic" and "wifi".
type secretHost struct {
	*testHost
	ctx        context.Context
	baseConfig string // agent.toml without any [[secret]] tables
}

// newSecretHost mounts a KV engine at kv/, stores both secrets, and returns a host that is
// configured to read them. The calling test must not run in parallel with other users of that
// mount.
func newSecretHost(t *testing.T, name string, withCertificates bool) *secretHost {
	t.Helper()
	ctx, env := sharedEnv(t)
	h := &secretHost{testHost: env.addHost(ctx, t, name, testnet.Tenant), ctx: ctx}
	env.baoWrite(ctx, t, "sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": "2"}})
	t.Cleanup(func() { env.baoDelete(context.WithoutCancel(ctx), t, "sys/mounts/kv") })
	// A new KV mount rejects requests until it has finished initializing.
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		_, err := env.Network.Bao.Write(ctx, "kv/config", map[string]any{"max_versions": 5})
		return err
	}))
	h.allowSecrets(t, "restic", "wifi")
	h.baseConfig = h.AgentTOML(h.certificates)
	if !withCertificates {
		h.baseConfig, _, _ = strings.Cut(h.baseConfig, "[keylime]")
	}
	h.configure(t, secretsTOML)
	h.putSecret(t, "hosts/"+name+"/restic", "password", "1")
	h.putSecret(t, "shared/wifi", "psk", "shared")
	return h
}

// allowSecrets rewrites the host's policy to allow reading the named secrets, as "omen apply" does.
func (h *secretHost) allowSecrets(t *testing.T, names ...string) {
	t.Helper()
	path := "sys/policies/acl/omen-host-" + h.Name
	policy, _, _ := strings.Cut(h.env.baoRead(h.ctx, t, path)["policy"].(string), "\n# secrets")
	policy += fmt.Sprintf("\n# secrets\npath %q { capabilities = [\"update\"] }\n", "auth/tpm/host/"+h.Name+"/report")
	for _, name := range names {
		for _, dir := range []string{"hosts/" + h.Name, "shared"} {
			policy += fmt.Sprintf("path %q { capabilities = [\"read\"] }\n", "kv/data/"+dir+"/"+name)
		}
	}
	h.env.baoWrite(h.ctx, t, path, map[string]any{"policy": policy})
}

func (h *secretHost) configure(t *testing.T, tables string) {
	t.Helper()
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(h.baseConfig+tables), 0o644))
}

// putSecret writes a secret to the KV engine. The arguments after path alternate between a key and
// its value.
func (h *secretHost) putSecret(t *testing.T, path string, pairs ...string) {
	t.Helper()
	data := map[string]any{}
	for i := 0; i < len(pairs); i += 2 {
		data[pairs[i]] = secretValuePrefix + pairs[i+1]
	}
	h.env.baoWrite(h.ctx, t, "kv/data/"+path, map[string]any{"data": data})
}

// checkCommand runs an omen-agent command with debug logging. It checks the exit code, and that the
// output contains all of wants but no secret value or token.
func (h *secretHost) checkCommand(t *testing.T, code int, command string, wants ...string) {
	t.Helper()
	r := runAgent(h.ctx, t, h.Host, append([]string{"--log-level", "debug"}, strings.Fields(command)...)...)
	output := strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
	if r.Code != code || strings.Contains(output, secretValuePrefix) || strings.Contains(output, batchTokenPrefix) {
		t.Fatalf("%s: exit code %d\n%s%s", command, r.Code, r.Stdout, r.Stderr)
	}
	for _, want := range wants {
		if !strings.Contains(output, want) {
			t.Errorf("the output of %s does not contain %q:\n%s%s", command, want, r.Stdout, r.Stderr)
		}
	}
}

func (h *secretHost) shell(t *testing.T, script string) string {
	t.Helper()
	return strings.TrimSpace(must.Get(h.MustRun(h.ctx, "sh", "-c", script))(t).Stdout)
}

// secretFiles returns the host's secret files and their values in the format "restic/password=1
// wifi/psk=shared".
func (h *secretHost) secretFiles(t *testing.T) string {
	t.Helper()
	all := h.shell(t, "cd "+secretsDir+` 2>/dev/null || exit 0; find * -type f 2>/dev/null | sort | while read f; do echo "$f=$(cat $f)"; done`)
	return strings.Join(strings.Fields(strings.ReplaceAll(all, secretValuePrefix, "")), " ")
}

// checkFiles checks that secretFiles returns want, and that exactly those secrets have a sealed
// copy.
func (h *secretHost) checkFiles(t *testing.T, want string) {
	t.Helper()
	if got := h.secretFiles(t); got != want {
		t.Errorf("secret files = %q, want %q", got, want)
	}
	dirs := h.shell(t, "ls "+secretsDir+" || true")
	copies := h.shell(t, "ls -A "+sealedCopiesDir+" || true")
	if dirs != copies {
		t.Errorf("secret directories %q do not match sealed copies %q", dirs, copies)
	}
}

func (h *secretHost) waitForFiles(t *testing.T, want string) {
	t.Helper()
	must.OK(t, wait.Poll(h.ctx, func(context.Context) error {
		if got := h.secretFiles(t); got != want {
			return errors.New("files: " + got)
		}
		return nil
	}))
}

// checkReloads checks the secret values that the reload command has recorded since the previous
// call. An empty want means that the command must not have run.
func (h *secretHost) checkReloads(t *testing.T, want string) {
	t.Helper()
	got := h.shell(t, "touch "+reloadLogFile+"; cat "+reloadLogFile+"; rm "+reloadLogFile)
	got = strings.ReplaceAll(got, secretValuePrefix, "")
	if got != want {
		t.Errorf("the reload command recorded %q, want %q", got, want)
	}
}

// checkReportedStates checks the host's report in OpenBao: the state of each of the two secrets, and
// whether the report has a secret alarm.
func (h *secretHost) checkReportedStates(t *testing.T, restic, wifi string, wantAlarm bool) {
	t.Helper()
	text := string(must.Get(json.Marshal(h.env.baoRead(h.ctx, t, "auth/tpm/host/"+h.Name)))(t))
	const entry = `\{"name":%q,("observed":"installed",)?"state":%q\}`
	want := regexp.MustCompile(fmt.Sprintf(`\[`+entry+`,`+entry+`\]`, "restic", restic, "wifi", wifi))
	if !want.MatchString(text) || strings.Contains(text, `"kind":"secret"`) != wantAlarm {
		t.Errorf("OpenBao has %s", text)
	}
}

func (h *secretHost) reboot(t *testing.T) {
	t.Helper()
	h.shell(t, "rm -r /run/omen-agent")
	must.OK(t, h.TPM.Reboot())
}

// checkNoLeaks checks that no file on the host contains a token, and that secret values appear only
// in the expected files.
func (h *secretHost) checkNoLeaks(t *testing.T) {
	t.Helper()
	found := h.shell(t, fmt.Sprintf(`find /etc /var/lib /var/log /run -xdev -type f -newerct @%d ! -path '%s/*/*' ! -path %s -exec grep -lF -e %s -e %s -e VkFMVUUt {} + || true`,
		h.env.createdAt.Unix(), secretsDir, reloadLogFile, secretValuePrefix, batchTokenPrefix))
	if found != "" {
		t.Errorf("a value or a token is in %s", found)
	}
}

// startPausedSync starts "omen-agent secrets", and pauses it between the two secrets until the
// caller calls resume. To pause the command, it locks the state directory, so that the command
// cannot record the result of the first secret.
func (h *secretHost) startPausedSync(t *testing.T, wantFiles string) (command *testnet.Process, resume func()) {
	t.Helper()
	holder := must.Get(h.Start("/var/log/holder.log", "flock", "/var/lib/omen-agent/state", "sh", "-c", "touch /run/held; exec tail -f /dev/null"))(t)
	resume = sync.OnceFunc(func() { must.OK(t, holder.Stop(10*time.Second)) })
	t.Cleanup(resume)
	must.OK(t, holder.WaitUntil(h.ctx, func(ctx context.Context) error {
		_, err := h.MustRun(ctx, "rm", "/run/held")
		return err
	}))
	command = must.Get(h.Start("/var/log/secrets.log", "/usr/bin/omen-agent", "secrets"))(t)
	t.Cleanup(func() { must.OK(t, command.Stop(10*time.Second)) })
	h.waitForFiles(t, wantFiles)
	return command, resume
}

// TestSecretLifecycle creates, changes, deletes and revokes two secrets on a host that also has a
// certificate.
func TestSecretLifecycle(t *testing.T) {
	h := newSecretHost(t, "secrets", true)
	ctx := h.ctx
	env := h.env
	const resticPath, hostWifiPath = "hosts/secrets/restic", "hosts/secrets/wifi"

	t.Log("the renewal's login also fetches the first values")
	h.checkCommand(t, 0, "renew", "secret restic "+secretsDir+"/restic: password")
	h.checkFiles(t, "restic/password=1 wifi/psk=shared")
	h.checkReloads(t, "1")
	h.checkReportedStates(t, "present", "present", false)
	modes := h.shell(t, "cd "+secretsDir+"; stat -c '%U:%G %a' . restic restic/password wifi/psk "+sealedCopiesDir+"/wifi | xargs")
	if env.countLogins(t, h.Name) != 1 ||
		modes != "root:root 711 root:keylime 751 keylime:keylime 640 root:root 600 root:root 600" {
		t.Errorf("got %d logins, and owners and modes %s", env.countLogins(t, h.Name), modes)
	}

	t.Log("no change: nothing is written")
	const statCmd = "stat -c '%i %z' " + secretsDir + "/*/* " + sealedCopiesDir + "/*"
	before := h.shell(t, statCmd)
	h.checkCommand(t, 0, "secrets")
	if h.shell(t, statCmd) != before {
		t.Error("files were written")
	}
	h.checkReloads(t, "")

	t.Log("changing two keys causes one reload; the host's own value overrides the shared value")
	h.putSecret(t, resticPath, "password", "2", "repository", "r")
	h.putSecret(t, hostWifiPath, "psk", "own")
	h.checkCommand(t, 0, "secrets")
	h.checkFiles(t, "restic/password=2 restic/repository=r wifi/psk=own")
	h.checkReloads(t, "2r")
	h.checkCommand(t, 0, "status", "kv/"+hostWifiPath)

	t.Log("a removed key, a local modification and a deleted host-specific value are all cleaned up")
	h.putSecret(t, resticPath, "password", "2")
	h.shell(t, "echo spoiled >"+secretsDir+"/restic/password")
	env.baoDelete(ctx, t, "kv/data/"+hostWifiPath)
	h.checkCommand(t, 0, "secrets")
	h.checkFiles(t, "restic/password=2 wifi/psk=shared")
	h.checkReloads(t, "2")

	t.Log("an invalid value keeps the previous value, and blocks neither other secrets nor renewals")
	for wantError, pair := range map[string][]string{
		`key "../../etc/x" is not a valid file name`: {"../../etc/x", "3"},
		"its values are larger than 65536 bytes":     {"password", strings.Repeat("3", 70_000)},
	} {
		h.putSecret(t, resticPath, pair...)
		h.putSecret(t, "shared/wifi", "psk", fmt.Sprint(len(wantError)))
		h.checkCommand(t, 6, "secrets", "secret restic:", wantError, "correct the secret in OpenBao")
		h.checkFiles(t, fmt.Sprintf("restic/password=2 wifi/psk=%d", len(wantError)))
	}
	h.checkReportedStates(t, "failed", "present", true)
	h.putSecret(t, "shared/wifi", "psk", "shared")
	h.checkCommand(t, 0, "renew", "restic FAILED")
	h.checkCommand(t, 0, "status", "WARNING", "secret restic: FAILED", "hint correct the secret")
	h.reboot(t)
	h.checkCommand(t, 0, "unseal", "secrets restic, wifi")
	h.checkFiles(t, "restic/password=2 wifi/psk=shared")
	h.checkReloads(t, "")

	t.Log("an owner that does not exist")
	h.putSecret(t, resticPath, "password", "3")
	h.configure(t, strings.Replace(secretsTOML, "keylime:keylime", "nobody-here", 1))
	h.checkCommand(t, 7, "secrets", `secret restic: cannot find its owner: unknown user or group "nobody-here"`)
	h.checkFiles(t, "restic/password=2 wifi/psk=shared")
	h.configure(t, secretsTOML)
	h.checkCommand(t, 0, "secrets")
	h.checkReloads(t, "3")
	h.checkReportedStates(t, "present", "present", false)

	t.Log("a deleted secret, and a secret that the policy no longer allows")
	env.baoDelete(ctx, t, "kv/data/"+resticPath)
	h.checkCommand(t, 0, "secrets", "restic no value in OpenBao")
	h.checkFiles(t, "wifi/psk=shared")
	h.checkReportedStates(t, "absent", "present", true)
	h.putSecret(t, resticPath, "password", "4")
	h.allowSecrets(t, "restic")
	h.checkCommand(t, 0, "secrets", "wifi the policy of this host does not allow it")
	h.checkFiles(t, "restic/password=4")
	h.allowSecrets(t, "restic", "wifi")

	t.Log("another host's secret")
	h.putSecret(t, "hosts/other/restic", "password", "other")
	h.putSecret(t, "shared/vpn", "key", "other")
	token := strings.TrimSpace(runAgent(ctx, t, h.Host, "login", "--print").Stdout)
	for path, allowed := range map[string]bool{resticPath: true, "hosts/other/restic": false, "shared/vpn": false} {
		if _, err := env.baoClient(t, token).Logical().ReadWithContext(ctx, "kv/data/"+path); isDenied(err) == allowed {
			t.Errorf("read %s: %v", path, err)
		}
	}
	h.configure(t, secretsTOML+"[[secret]]\nname = \"vpn\"\n")
	h.checkCommand(t, 0, "secrets", "vpn the policy of this host does not allow it")
	h.checkFiles(t, "restic/password=4 wifi/psk=shared")
	h.checkNoLeaks(t)

	t.Log("a quarantine removes all secrets, also during a renewal")
	for _, command := range []string{"secrets", "renew"} {
		env.baoWrite(ctx, t, "auth/tpm/host/secrets/quarantine", nil)
		h.checkCommand(t, 3, command, "host-disabled")
		h.checkFiles(t, "")
		h.checkCommand(t, 0, "status", "the secrets were removed: OpenBao refused this host: host-disabled")
		env.baoWrite(ctx, t, "auth/tpm/host/secrets/enable", nil)
		h.checkCommand(t, 0, command)
		h.checkFiles(t, "restic/password=4 wifi/psk=shared")
	}

	t.Log("secrets that agent.toml no longer lists are removed, and uninstall removes the rest")
	h.configure(t, "[[secret]]\nname = \"wifi\"\n")
	h.checkCommand(t, 0, "secrets")
	h.checkFiles(t, "wifi/psk=shared")
	h.configure(t, "")
	h.checkCommand(t, 0, "uninstall")
	if h.Exists(secretsDir) || h.Exists(sealedCopiesDir) {
		t.Error("secret directories remain after uninstall")
	}
}

// TestSecretSyncSurvivesInterruptions covers concurrent commands, a killed command, and an OpenBao
// outage.
func TestSecretSyncSurvivesInterruptions(t *testing.T) {
	h := newSecretHost(t, "interrupted", false)
	const restic = "hosts/interrupted/restic"
	h.checkCommand(t, 0, "renew")
	h.checkReloads(t, "1")

	t.Log("three concurrent commands reload the service once")
	h.putSecret(t, restic, "password", "2")
	h.shell(t, "omen-agent secrets & a=$!; omen-agent secrets & b=$!; omen-agent secrets && wait $a && wait $b")
	h.checkReloads(t, "2")

	t.Log("killed between writing and reloading: the next command reloads")
	h.putSecret(t, restic, "password", "3")
	command, resume := h.startPausedSync(t, "restic/password=3 wifi/psk=shared")
	must.OK(t, command.Signal(syscall.SIGKILL))
	<-command.Done()
	resume()
	h.checkReloads(t, "")
	h.checkCommand(t, 0, "secrets")
	h.checkReloads(t, "3")

	t.Log("OpenBao is killed between two secrets: the first is new, and the second stays")
	h.putSecret(t, restic, "password", "4")
	h.putSecret(t, "shared/wifi", "psk", "later")
	command, resume = h.startPausedSync(t, "restic/password=4 wifi/psk=shared")
	start := sync.OnceFunc(func() { must.OK(t, h.env.Network.Bao.Start(context.WithoutCancel(h.ctx))) })
	t.Cleanup(start)
	must.OK(t, h.env.Network.Bao.Process.Signal(syscall.SIGKILL))
	must.OK(t, h.env.Network.Bao.Stop())
	resume()
	<-command.Done()
	h.checkFiles(t, "restic/password=4 wifi/psk=shared")
	h.checkReloads(t, "4")
	h.checkCommand(t, 0, "status", "INFO", "secret wifi: https://")

	t.Log("secrets survive an OpenBao outage, even across a reboot")
	h.checkCommand(t, 4, "secrets", "unreachable")
	h.reboot(t)
	h.checkCommand(t, 0, "status", "restic: not unsealed since boot")
	h.checkCommand(t, 0, "unseal", "secrets restic, wifi")
	h.checkCommand(t, 0, "unseal", "secrets nothing")
	h.checkFiles(t, "restic/password=4 wifi/psk=shared")
	start()
	h.checkCommand(t, 0, "secrets")
	h.checkFiles(t, "restic/password=4 wifi/psk=later")
	h.checkReloads(t, "")
	h.checkNoLeaks(t)

	t.Log("a host that OpenBao does not know any more")
	h.env.baoDelete(h.ctx, t, "auth/tpm/host/interrupted")
	h.checkCommand(t, 3, "secrets")
	h.checkFiles(t, "")
	h.checkCommand(t, 0, "uninstall")
}

// TestSecretsUnsealOnlyInKnownBootStates changes PCR 7 on a host that has secrets but no
// certificate.
func TestSecretsUnsealOnlyInKnownBootStates(t *testing.T) {
	h := newSecretHost(t, "states", false)
	const allFiles = "restic/password=1 wifi/psk=shared"
	d := startDaemon(h.ctx, t, h.Host)
	waitForLog(h.ctx, t, h.Host, "next renewal at")
	d.terminate(h.ctx, t)
	h.checkFiles(t, allFiles)
	h.checkReportedStates(t, "present", "present", false)
	// Expect one login for the renewal, and possibly one for a check-in.
	if logins := h.env.countLogins(t, h.Name); logins > 2 {
		t.Errorf("%d logins", logins)
	}

	t.Log("in an unannounced boot state, secrets stay sealed until OpenBao accepts the state")
	h.reboot(t)
	newPCR := h.extendPCR7(t)
	h.checkCommand(t, 6, "unseal", "secret restic: PCR [7] changed")
	h.checkCommand(t, 3, "secrets", "boot-policy")
	if h.secretFiles(t) != "" || !h.Exists(sealedCopiesDir+"/wifi") {
		t.Errorf("files %q, or the sealed copy is gone", h.secretFiles(t))
	}
	h.enrol(h.ctx, t)
	h.shell(t, ": >"+daemonLog)
	d = startDaemon(h.ctx, t, h.Host)
	waitForLog(h.ctx, t, h.Host, "services can start")
	h.checkFiles(t, allFiles)
	d.terminate(h.ctx, t)

	t.Log("an announced boot state also applies to a secret whose latest value is invalid")
	h.reboot(t)
	h.enrol(h.ctx, t)
	h.checkCommand(t, 7, "doctor", "not unsealed since boot", "omen-agent secrets")
	h.checkCommand(t, 0, "secrets")
	h.checkCommand(t, 0, "doctor --all", "/restic: password")
	h.putSecret(t, "shared/wifi", "/", "bad")
	h.checkCommand(t, 0, fmt.Sprintf("prepare-update 7=%x", newPCR))
	h.reboot(t)
	h.extendPCR7(t)
	h.checkCommand(t, 0, "unseal")
	h.checkFiles(t, allFiles)

	t.Log("a damaged sealed copy does not affect other secrets")
	h.reboot(t)
	h.shell(t, "cp "+sealedCopiesDir+"/wifi "+sealedCopiesDir+"/restic")
	h.checkCommand(t, 6, "unseal", "secret restic: its sealed copy is damaged", "secrets wifi")
	h.checkCommand(t, 6, "secrets")
	h.reboot(t)
	h.checkCommand(t, 0, "unseal")
	h.checkFiles(t, allFiles)
	h.checkNoLeaks(t)
}

// TestDaemonSyncsSecretsAtCheckIn checks that "omen-agent run" notices a changed secret and a
// quarantine without further commands. The test sends SIGHUP, which schedules the next check-in
// within two minutes.
func TestDaemonSyncsSecretsAtCheckIn(t *testing.T) {
	h := newSecretHost(t, "checking", true)
	d := startDaemon(h.ctx, t, h.Host)
	defer d.terminate(h.ctx, t)
	waitForLog(h.ctx, t, h.Host, "next renewal at")
	h.checkFiles(t, "restic/password=1 wifi/psk=shared")
	h.checkReloads(t, "1")

	h.putSecret(t, "hosts/checking/restic", "password", "2")
	h.env.baoDelete(h.ctx, t, "kv/data/shared/wifi")
	d.signal(h.ctx, t, "HUP")
	must.OK(t, wait.Poll(h.ctx, func(context.Context) error {
		if text := fmt.Sprint(h.env.baoRead(h.ctx, t, "auth/tpm/host/checking")); !strings.Contains(text, "absent") {
			return errors.New("OpenBao has " + text)
		}
		return nil
	}))
	h.checkFiles(t, "restic/password=2")
	h.checkReloads(t, "2")

	h.env.baoWrite(h.ctx, t, "auth/tpm/host/checking/quarantine", nil)
	d.signal(h.ctx, t, "HUP")
	waitForLog(h.ctx, t, h.Host, "OpenBao refused the request; an operator")
	h.checkFiles(t, "")
	h.checkNoLeaks(t)
}
