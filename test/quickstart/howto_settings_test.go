// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/matrix"
	"funlab.casa/omen/internal/testutil/randomedits"
)

const (
	plainFleet = `server = "https://bao.example.test:8200"
[host.web4]
nginx = "web4.example.test"
[host.web3]
nginx.names = "web3.example.test"
`
	customizedFleet = plainFleet + `nginx.service.reload = ["/bin/sh", "-c", "cp $OMEN_CERT_FILE /run/$OMEN_CERTIFICATE.seen && systemctl reload nginx"]
app-client = "{host}.app.example.test"
metrics.listen = "127.0.0.1:9464"
[profile.app-client]
files.owner = "www-data"
`
)

// TestFleetFileDescribesWholeHost edits only fleet.toml, except where it tests a hand edit.
func TestFleetFileDescribesWholeHost(t *testing.T) {
	f := &operatedFleet{pageFleet: startFleet(t)}
	f.runPages(t, []operatorPage{
		{"wiped host", (*operatedFleet).checkWipedHost},
		{"errors", (*operatedFleet).checkSettingsErrors},
		{"paused agent", (*operatedFleet).checkPausedAgent},
		{"staff", (*operatedFleet).checkStaffCommands},
		{"wiped host with a secret", (*operatedFleet).checkWipedHostWithSecret},
		{"last service", (*operatedFleet).checkLastServiceRemoved},
	})
}

func TestRandomEditsWithFailuresUnderSystemd(t *testing.T) {
	f := startFleet(t)
	shell := func(h *debianHost) randomedits.Shell {
		return func(script string) (string, bool) {
			output, err := h.Run(t.Context(), "bash", "-c", ". /root/.profile; cd; "+script)
			return string(output), err == nil
		}
	}
	seed := matrix.Seed()
	if matrix.IsFull() {
		seed *= randomedits.SlowSeedFactor
	}
	randomedits.Run(t, randomedits.Fleet{
		Operator:   shell(f.bao),
		Hosts:      []randomedits.Host{{Name: "web3", Shell: shell(f.web3)}, {Name: "web4", Shell: shell(f.web4)}},
		Domain:     "example.test",
		Server:     "https://bao.example.test:8200",
		HasSystemd: true,
	}, seed, randomedits.LongSequence(seed))
}

func (f *operatedFleet) converge(file string) {
	f.bao.t.Helper()
	f.bao.WriteFile("/root/fleet.toml", file)
	f.bao.mustRun("omen apply --yes --prune")
	f.bao.runAndMatch("0", "omen plan --prune --strict", "OpenBao matches")
}

// wantSameAfterWipe deletes Omen's files on web3, apart from the address of its software TPM.
func (f *operatedFleet) wantSameAfterWipe(t *testing.T) {
	t.Helper()
	const describe = "grep . " + agentConfig + " | sort; find -L /etc/ssl/omen /etc/nginx/omen -type f -printf '%p %u %m\\n' 2>/dev/null | sort || true"
	before := f.web3.mustRun(describe)
	f.web3.mustRun("systemctl disable --now omen-agent && rm -rf /{run,var/lib}/omen-agent /etc/{nginx,ssl}/omen /etc/omen-agent/joined && sed -i '3,$d' " + agentConfig)
	f.bao.mustRun("omen apply --yes web3 && omen plan --strict")
	if after := f.web3.mustRun(describe); after != before {
		t.Errorf("before the wipe:\n%s\nafter:\n%s", before, after)
	}
}

func (f *operatedFleet) checkWipedHost(t *testing.T) {
	f.converge(customizedFleet)
	f.wantSameAfterWipe(t)
	f.web3.mustRun("cmp /run/nginx.seen /etc/nginx/omen/nginx.crt && curl -sf 127.0.0.1:9464/metrics && omen-agent profiles --json app-client")
	f.web3.runAndMatch("0", "systemctl show -p After nginx", "omen-agent-unseal")
	f.bao.runAndMatch("0", "omen import --file imported.toml; cat imported.toml", "^app-client = ", "has settings that OpenBao does not store")

	certificate := f.web3.installedCertificate()
	f.converge(customizedFleet + "[defaults.alarm]\ncommand = ['/bin/true']\n")
	if f.web3.installedCertificate() != certificate {
		t.Error("a new alarm command has renewed the certificate")
	}
	f.bao.WriteFile("/root/fleet.toml", customizedFleet)
	f.bao.runAndMatch("0", "omen apply --yes && omen plan", "still has the setting alarm.command")
	f.converge(customizedFleet)
}

func (f *operatedFleet) checkSettingsErrors(t *testing.T) {
	before := f.web3.mustRun("cat " + agentConfig)
	for old, invalid := range map[string]string{"www-data": "no-such-user", "/bin/sh": "/tmp/sh", "&& systemctl": "&& false"} {
		f.bao.WriteFile("/root/fleet.toml", strings.Replace(customizedFleet, old, invalid, 1))
		f.bao.runAndMatch("1", "omen apply --yes", "Failed on web3")
		if f.web3.mustRun("cat "+agentConfig) != before {
			t.Errorf("the host keeps %s", invalid)
		}
	}
	f.converge(customizedFleet)
	f.web3.mustRun("sed -i s/9464/9465/ " + agentConfig + " && omen-agent renew")
	f.bao.runAndMatch("10", "omen plan", "metrics.listen was edited by hand")
	f.bao.runAndMatch("1", "omen apply --yes", `9465" on the host`)
	f.bao.mustRun("omen apply --yes --force && omen plan")
}

func (f *operatedFleet) checkPausedAgent(*testing.T) {
	f.web3.mustRun("systemctl disable --now omen-agent")
	f.bao.WriteFile("/root/fleet.toml", plainFleet)
	f.bao.runAndMatch("0", "omen apply --yes --prune", "omen-agent.service is stopped")
	f.web3.mustRun("! systemctl is-active omen-agent && ! test -e /etc/ssl/omen/app-client && omen-agent renew")
	f.bao.runAndMatch("0", "omen apply --yes web3 && omen status", "started and enabled")
}

func (f *operatedFleet) checkStaffCommands(*testing.T) {
	f.bao.runAndMatch("0", "omen quarantine --yes --revoke web3 && omen enable --yes web3 && omen status", "web3 has renewed")
	f.bao.mustRun("BAO_TOKEN=$(bao token create -policy=omen-on-call -field=token) omen status")
	f.bao.mustRun("bao policy read omen-on-call | sed /quarantine/d | bao policy write omen-on-call -")
	f.bao.runAndMatch("0", "omen init --yes && ! bao policy read omen-on-call | grep quarantine", "omen-on-call was edited")
}

func (f *operatedFleet) checkWipedHostWithSecret(t *testing.T) {
	f.bao.mustRun("bao secrets enable -path=kv kv-v2")
	f.bao.waitForMessage("bao kv put kv/shared/app key=value", "created_time")
	f.web3.mustRun("systemctl reset-failed") // operators do not restart units this often
	f.converge(plainFleet + `seal.pcrs = [0, 7]
tls-client = {names = "d.example.test", files.folder = "/etc/ssl/omen/moved"}
secrets = "app"
secret.app.owner = "www-data"
`)
	f.wantSameAfterWipe(t)
}

func (f *operatedFleet) checkLastServiceRemoved(*testing.T) {
	file := strings.Replace(plainFleet, `nginx = "web4.example.test"`, "", 1)
	f.bao.WriteFile("/root/fleet.toml", file)
	f.bao.runAndMatch("0", "omen apply --yes --prune --force", "not removed.*nginx.service still presents it")
	f.web4.mustRun("systemctl restart nginx && rm /etc/nginx/conf.d/site.conf && systemctl restart nginx")
	f.bao.runAndMatch("0", "omen apply --yes --prune", "not removed.*omen apply --prune --force web4")
	f.bao.mustRun("omen apply --yes --prune --force web4")
	f.converge(file)
	f.web4.mustRun("! test -e /etc/nginx/omen && omen-agent renew")
	f.bao.mustRun("omen status")
}
