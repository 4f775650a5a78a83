// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	sinkRole             = "bao-agent"
	sinkFile             = "/run/omen-agent/bao-agent.token"
	baoAgentLog          = "/var/log/bao-agent.log"
	baoAgentTokenFile    = "/run/bao-agent/token" // copy of the token that "bao agent" is using
	baoAgentRenderedFile = "/run/bao-agent/page"  // output of the template of "bao agent"
	baoAgentConfigFile   = "/etc/bao-agent.hcl"
	sinkSecretPath       = "kv/data/app"
)

// sinkTOML is the [[sink]] table of docs/secrets.md.
const sinkTOML = `
[[sink]]
role  = "bao-agent"
file  = "/run/omen-agent/bao-agent.token"
owner = "openbao:openbao"
`

// baoAgentHCL configures "bao agent" with the login method of docs/secrets.md.
const baoAgentHCL = `vault {
  address = "https://spire.funlab.casa:8200"
  ca_cert = "/etc/omen-agent/openbao-ca.pem"
}
auto_auth {
  method {
    type = "token_file"
    config = {
      token_file_path = "/run/omen-agent/bao-agent.token"
    }
  }
  sink {
    type = "file"
    config = {
      path = "/run/bao-agent/token"
    }
  }
}
template_config {
  static_secret_render_interval = "1s"
}
template {
  contents    = "{{ with secret \"kv/data/app\" }}{{ .Data.data.word }}{{ end }}"
  destination = "/run/bao-agent/page"
}
`

// A sinkHost is a host on which omen-agent writes a token for "bao agent".
type sinkHost struct{ *testHost }

// newSinkHost creates a host that is also enrolled for sinkRole, whose tokens may read one secret.
func newSinkHost(ctx context.Context, t *testing.T, env *testEnv, name string) sinkHost {
	t.Helper()
	env.sinkMu.Lock()
	t.Cleanup(env.sinkMu.Unlock)
	h := sinkHost{env.addHost(ctx, t, name, testnet.Tenant)}
	env.baoWrite(ctx, t, "sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": "2"}})
	t.Cleanup(func() { env.baoDelete(context.WithoutCancel(ctx), t, "sys/mounts/kv") })
	h.setSecret(ctx, t, "first")
	env.baoWrite(ctx, t, "sys/policies/acl/"+sinkRole, map[string]any{"policy": `path "` + sinkSecretPath + `" { capabilities = ["read"] }`})
	h.writeSinkRole(ctx, t, nil)
	id := must.Get(h.ReadIdentity(ctx))(t)
	env.baoWrite(ctx, t, "auth/tpm/host/"+h.Name, map[string]any{
		"tpm_ids": []string{id.TPMID}, "roles": []string{testnet.AgentRole, sinkRole}, "pcr_digests": []string{id.PCRDigest},
	})
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(h.AgentTOML(h.certificates)+sinkTOML), 0o644))
	must.OK(t, h.WriteFile(baoAgentConfigFile, []byte(baoAgentHCL), 0o644))
	must.Get(h.MustRun(ctx, "install", "-d", "-o", "openbao", "-g", "openbao", "-m", "0700", "/run/bao-agent"))(t)
	return h
}

// writeSinkRole writes the auth role sinkRole. The fields in changes override the defaults.
func (h sinkHost) writeSinkRole(ctx context.Context, t *testing.T, changes map[string]any) {
	t.Helper()
	data := map[string]any{
		"way_in": "allow-list", "ek_classes": "virtual", "pcr_bank": "sha256", "pcrs": []string{"0", "1", "2", "3", "4", "5", "6", "7"},
		"host_policy": false, "token_policies": []string{sinkRole}, "token_no_default_policy": false, "token_ttl": "2m",
	}
	maps.Copy(data, changes)
	h.env.baoWrite(ctx, t, "auth/tpm/role/"+sinkRole, data)
}

// setSecret stores value in the secret that "bao agent" renders.
func (h sinkHost) setSecret(ctx context.Context, t *testing.T, value string) {
	t.Helper()
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error { // a new KV mount refuses writes for a moment
		_, err := h.env.Network.Bao.Write(ctx, sinkSecretPath, map[string]any{"data": map[string]any{"word": value}})
		return err
	}))
}

// startBaoAgent starts "bao agent" as the user who owns the token file, and waits until it has
// rendered its template.
func (h sinkHost) startBaoAgent(ctx context.Context, t *testing.T) {
	t.Helper()
	p := must.Get(h.StartWithEnv([]string{"HOME=/run/bao-agent"}, baoAgentLog, "setpriv", "--reuid", "openbao", "--regid", "openbao", "--init-groups", "--no-new-privs", "bao", "agent", "-config", baoAgentConfigFile))(t)
	h.env.Network.WatchLog(h.Host, baoAgentLog)
	t.Cleanup(func() { must.OK(t, p.Stop(10*time.Second)) })
	must.OK(t, p.WaitUntil(ctx, func(context.Context) error {
		_, err := h.ReadFile(baoAgentRenderedFile)
		return err
	}))
}

// waitForFileContent waits until the content of a file on the host equals want, ignoring
// surrounding whitespace.
func (h sinkHost) waitForFileContent(ctx context.Context, t *testing.T, name, want string) {
	t.Helper()
	must.OK(t, wait.Poll(ctx, func(context.Context) error {
		text, err := h.ReadFile(name)
		if err == nil && strings.TrimSpace(string(text)) != want {
			err = fmt.Errorf("%s does not have the expected content", name)
		}
		return err
	}))
}

func (h sinkHost) sinkToken(t *testing.T) string {
	t.Helper()
	return strings.TrimSpace(string(must.Get(h.ReadFile(sinkFile))(t)))
}

// TestDaemonWritesTokenForBaoAgent checks that "omen-agent run" writes a token that the real "bao
// agent" can use to render a template. The token must not be able to sign certificates.
func TestDaemonWritesTokenForBaoAgent(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := newSinkHost(ctx, t, env, "sink")
	d := startDaemon(ctx, t, h.Host)
	waitForLog(ctx, t, h.Host, `msg="token written" sink=`+sinkFile)
	h.checkSinkFileMode(t)
	h.checkTokenPermissions(ctx, t, h.sinkToken(t))
	if r := runAgent(ctx, t, h.Host, "status"); !strings.Contains(strings.Join(strings.Fields(r.Stdout), " "), sinkFile+" (role "+sinkRole+"): token expires 2") {
		t.Errorf("status:\n%s", r.Stdout)
	}
	h.startBaoAgent(ctx, t)
	h.waitForFileContent(ctx, t, baoAgentRenderedFile, "first")
	h.waitForFileContent(ctx, t, baoAgentTokenFile, h.sinkToken(t))
	waitForLog(ctx, t, h.Host, "msg=renewed host=sink") // the daemon also renews certificates
	if code := d.terminate(ctx, t); code != 0 {
		t.Errorf("exit code after SIGTERM = %d, want 0", code)
	}
	if log := must.Get(h.ReadFile(daemonLog))(t); bytes.Contains(log, []byte(h.sinkToken(t))) {
		t.Error("the token is in the log")
	}
}

// TestLoginCommand checks the output of "omen-agent login", and that it refuses to write a token to
// a sink if that would be unsafe.
func TestLoginCommand(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := newSinkHost(ctx, t, env, "login")
	r := runAgent(ctx, t, h.Host, "login")
	if r.Code != 0 || !strings.Contains(r.Stdout, "policies         omen-host-login") || !strings.Contains(r.Stdout, "discarded") || strings.Contains(r.Stdout, batchTokenPrefix) {
		t.Errorf("exit code %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	r = runAgent(ctx, t, h.Host, "login", "--role", sinkRole, "--print")
	token := strings.TrimSpace(r.Stdout)
	if r.Code != 0 || !strings.HasPrefix(token, batchTokenPrefix) || strings.Contains(token, "\n") || h.Exists(sinkFile) {
		t.Fatalf("exit code %d\n%s", r.Code, r.Stderr)
	}
	h.checkTokenPermissions(ctx, t, token)

	// "bao agent" looks up its own token, which requires the policy "default".
	h.writeSinkRole(ctx, t, map[string]any{"token_no_default_policy": true})
	noDefaultToken := strings.TrimSpace(runAgent(ctx, t, h.Host, "login", "--role", sinkRole, "--print").Stdout)
	if _, err := env.baoClient(t, noDefaultToken).Auth().Token().LookupSelfWithContext(ctx); !isDenied(err) {
		t.Errorf("self-lookup without the default policy: got %v, want permission denied", err)
	}
	h.writeSinkRole(ctx, t, map[string]any{"host_policy": true})
	failureCase{wantCode: 7, wantStep: "install", wantError: "have the policy omen-host-login", wantHint: "a role of its own"}.checkResult(t,
		runAgent(ctx, t, h.Host, "login", "--sink", sinkFile))
	failureCase{wantCode: 2, wantStep: "login", wantError: "whose tokens can sign this host's certificates", wantHint: "a separate role"}.checkResult(t,
		runAgent(ctx, t, h.Host, "login", "--sink", sinkFile, "--role", testnet.AgentRole))
	h.writeSinkRole(ctx, t, nil)
	failureCase{wantCode: 7, wantStep: "install", wantError: "is not on a tmpfs", wantHint: "on a tmpfs"}.checkResult(t,
		runAgent(ctx, t, h.Host, "login", "--role", sinkRole, "--sink", h.findDiskBackedDir(ctx, t)+"/token"))
	if h.Exists(sinkFile) {
		t.Error("a token was written")
	}
}

// findDiskBackedDir returns a directory on the host that is not on a tmpfs.
func (h sinkHost) findDiskBackedDir(ctx context.Context, t *testing.T) string {
	t.Helper()
	for _, dir := range []string{"/usr/lib", "/usr/share", "/opt"} {
		r := must.Get(h.Run(ctx, "stat", "-f", "-c", "%T", dir))(t)
		if r.Code == 0 && strings.TrimSpace(r.Stdout) != "tmpfs" {
			return dir
		}
	}
	t.Fatal("found no directory on the host that is not on a tmpfs")
	return ""
}

// checkSinkFileMode checks that the token file belongs to the user openbao and has mode 0600.
func (h sinkHost) checkSinkFileMode(t *testing.T) {
	t.Helper()
	info := must.Get(h.Stat(sinkFile))(t)
	user := must.Get(h.User("openbao"))(t)
	if owner := info.Sys().(*syscall.Stat_t); info.Mode() != 0o600 || int(owner.Uid) != user.UID || int(owner.Gid) != user.GID {
		t.Errorf("%v, %d:%d", info.Mode(), owner.Uid, owner.Gid)
	}
}

// checkTokenPermissions checks that token can look itself up and read its secret, but cannot sign
// certificates or enrol hosts.
func (h sinkHost) checkTokenPermissions(ctx context.Context, t *testing.T, token string) {
	t.Helper()
	client := h.env.baoClient(t, token)
	if _, err := client.Auth().Token().LookupSelfWithContext(ctx); err != nil {
		t.Errorf("look up: %v", err)
	}
	if secret, err := client.Logical().ReadWithContext(ctx, sinkSecretPath); err != nil || secret == nil {
		t.Errorf("read the secret: %v", err)
	}
	for _, path := range []string{"pki_int/sign/" + h.Name + ".server", testnet.ClientCAMount + "/sign/" + h.Name + ".client", "auth/tpm/host/x"} {
		if _, err := client.Logical().WriteWithContext(ctx, path, map[string]any{"csr": "x"}); !isDenied(err) {
			t.Errorf("write %s: %v", path, err)
		}
	}
}
