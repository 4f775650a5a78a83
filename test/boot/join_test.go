// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const nginxUnit = "nginx.service"

// TestJoin: a machine with the package and nginx, of which agent.toml says no more than the
// TPM, joins by one line. From then on omen-agent.service renews, after a boot too, and the
// line does nothing. With one word more it keeps another program's certificate.
func TestJoin(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	m, line := newcomer(ctx, t)
	m.powerCycle()

	code := m.forget()
	if said := m.Inside(append(line, "nginx", "--no-wait")...); !strings.Contains(said, code) {
		t.Fatalf("no code %s in:\n%s", code, said)
	}
	m.operator("auth/tpm/approval/auth", map[string]any{"code": code, "roles": testnet.JoinRole})
	if said := m.Inside(append(line, "nginx")...); !strings.Contains(said, "all changes on this host were undone") || strings.Contains(m.Inside("ls", "/etc/omen-agent"), "joined") {
		t.Errorf("without a PKI role it says\n%s", said)
	}
	must.OK(m.T, m.Story.World.Bao.AllowPrograms(ctx, "auth",
		testnet.ProgramRole{Name: "nginx", DNS: []string{"web.funlab.casa"}}, testnet.ProgramRole{Name: "haproxy", DNS: []string{"proxy.funlab.casa"}}))
	said := m.MustRun(append(line, "nginx")...)
	lines, err := scenarios.ToAdd(said)
	must.OK(m.T, err)
	nginx := scenarios.Programs()[0]
	m.MustRun("sh", "-c", nginx.Add, "sh", lines)
	m.MustRun("systemctl", "reload", nginxUnit)
	m.wantRenewer(nginx.Address)

	t.Log("the same line does nothing")
	started := m.Show(debian.AgentService, "InvocationID")
	var told struct {
		Already      bool
		Renewer      string
		Certificates []struct{ Name string }
	}
	must.OK(m.T, json.Unmarshal([]byte(m.MustRun(append(line, "nginx", "--output", "json")...)), &told))
	if !told.Already || told.Renewer != debian.AgentService || len(told.Certificates) != 1 || m.Show(debian.AgentService, "InvocationID") != started {
		t.Errorf("%+v, and the unit was started again", told)
	}

	t.Log("one word more")
	m.MustRun("systemctl", "start", "haproxy.service")
	if said := m.MustRun(append(line, "nginx", "haproxy")...); !strings.Contains(said, "haproxy") {
		t.Errorf("it says\n%s", said)
	}
	m.MustRun("test", "-s", "/etc/haproxy/omen/haproxy.pem")
	if said := m.Journal(debian.AgentService); strings.Contains(said, "renewing") {
		t.Errorf("the service renews what is new:\n%s", said)
	}

	t.Log("after a boot the service is there, and nginx serves")
	m.powerCycle()
	m.wantRenewer(nginx.Address)
}

// shopUnit serves TLS with what the data file of shop names.
const shopUnit = `[Service]
ExecStart=/usr/bin/openssl s_server -quiet -accept 8443 -cert /etc/ssl/omen/shop/shop.pem -key /etc/ssl/omen/shop/shop.pem
`

// TestJoinWithAWordOfItsOwn: the line is refused until the machine has a data file for the word, and
// the unit that it names. OpenBao does not hear of the machine before.
func TestJoinWithAWordOfItsOwn(t *testing.T) {
	const file = "/etc/omen-agent/programs/shop.toml"
	const noUnit, remedy = ": unit shop.service does not exist", "hint: install the program, or name another unit"
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	m, line := newcomer(ctx, t)
	line = append(line, "nginx", "shop")
	ask := []string{"omen-agent", "programs", "--output", "json"}
	must.OK(m.T, m.container.RootFS().Chroot(ctx, append(ask, "redis")...)) // without systemd, no unit is missing
	m.powerCycle()
	code := m.forget()

	m.wantExit(2, line, "this host does not know the program shop", "hint: describe it in "+file, "nothing was changed on this host")
	m.MustRun("sh", "-ec", `omen-agent programs nginx > $0; sed -i 's/"nginx.service"/"shop.service"/; s/:443"/:8443"/; /^folder/d' $0`, file)
	place := file + ":" + m.Inside("sed", "-n", "/^unit/=", file)
	m.wantExit(2, line, place+noUnit, remedy, "nothing was changed on this host")
	m.wantExit(2, append(ask, "shop"), place+noUnit, remedy)
	m.wantExit(2, append(ask, "redis"), testnet.AgentConfig+": unit redis", remedy)
	m.MustRun("omen-agent", "programs", "redis") // an example needs no unit
	m.MustRun(ask...)                            // nor does the list
	admin, err := m.Story.World.Bao.Admin(ctx)
	must.OK(m.T, err)
	if waiting, err := admin.Logical().ListWithContext(ctx, "auth/tpm/pending"); err != nil || waiting != nil {
		t.Errorf("OpenBao has heard of the machine: %v, %v", waiting, err)
	}

	must.OK(m.T, m.container.RootFS().Write("/etc/systemd/system/shop.service", shopUnit))
	m.MustRun("systemctl", "daemon-reload")
	m.wantExit(9, append(line, "--no-wait"), code)
	m.operator("auth/tpm/approval/auth", map[string]any{"code": code, "roles": testnet.JoinRole})
	must.OK(m.T, m.Story.World.Bao.AllowPrograms(ctx, "auth",
		testnet.ProgramRole{Name: "nginx", DNS: []string{"files.funlab.casa"}}, testnet.ProgramRole{Name: "shop", DNS: []string{"web.funlab.casa"}}))
	if said := m.MustRun(line...); !strings.Contains(said, "/etc/nginx/omen/nginx.pem") {
		t.Errorf("no line for nginx:\n%s", said)
	}
	m.wantRenewer("127.0.0.1:8443")

	t.Log("the unit is removed")
	m.MustRun("sh", "-ec", "systemctl stop shop.service $0; rm /etc/systemd/system/shop.service; systemctl daemon-reload", debian.AgentService)
	before := m.MustRun("cat", "/etc/ssl/omen/shop/shop.crt")
	m.wantExit(7, []string{"omen-agent", "renew"}, place+noUnit, remedy)
	if m.MustRun("cat", "/etc/ssl/omen/shop/shop.crt") != before {
		t.Error("the certificate was replaced")
	}
	t.Log("agent.toml names another unit than the data file")
	m.MustRun("sh", "-ec", `printf '[[certificate]]\nprofile = "redis"\n[certificate.service]\nunit = "nginx.service"\n' >>$0`, testnet.AgentConfig)
	m.MustRun(append(ask, "redis")...)
}

// wantExit wants a command to end with a code, and to say some texts.
func (m *machine) wantExit(code int, command []string, texts ...string) {
	m.T.Helper()
	said, err := m.Run(m.Context, command...)
	if ended, is := errors.AsType[*exec.ExitError](err); !is || ended.ExitCode() != code {
		m.T.Errorf("%v: %v, want exit code %d:\n%s", command, err, code, said)
	}
	for _, text := range texts {
		if !strings.Contains(string(said), text) {
			m.T.Errorf("%v does not say %q:\n%s", command, text, said)
		}
	}
}

// newcomer is a machine with nginx that has not booted yet, and the line without words by which it joins.
func newcomer(ctx context.Context, t *testing.T) (*machine, []string) {
	t.Helper()
	m := newMachineOf(ctx, t, "debian-services.tar")
	for _, p := range scenarios.Programs() {
		must.OK(m.T, m.container.RootFS().Chroot(ctx, "systemctl", "disable", p.Unit))
	}
	must.OK(m.T, m.container.RootFS().Chroot(ctx, "systemctl", "enable", nginxUnit))
	must.OK(m.T, m.container.RootFS().Chroot(ctx, "systemctl", "disable", debian.KeylimeAgent, "postgresql.service"))
	m.write("[tpm]\ndevice = \"" + m.Story.Auth.TPM.Device() + "\"\n")
	digest, err := m.Story.World.JoinDocument(ctx, nil)
	must.OK(m.T, err)
	return m, []string{"omen-agent", "--log-level=error", "join", testnet.BaoAddress, digest}
}

// forget has OpenBao know nothing of this machine, and returns its code.
func (m *machine) forget() string {
	m.T.Helper()
	var identity struct {
		ID attest.TPMID `json:"tpm_id"`
	}
	must.OK(m.T, json.Unmarshal([]byte(m.MustRun("omen-agent", "identity", "--output", "json")), &identity))
	admin, err := m.Story.World.Bao.Admin(m.Context)
	must.OK(m.T, err)
	for _, path := range []string{"host/auth", "tombstone/" + string(identity.ID)} {
		_, err := admin.Logical().DeleteWithContext(m.Context, "auth/tpm/"+path)
		must.OK(m.T, err)
	}
	return identity.ID.Code().String()
}

// operator is one call of the administrator.
func (m *machine) operator(path string, data map[string]any) {
	m.T.Helper()
	_, err := m.Story.World.Bao.Write(m.Context, path, data)
	must.OK(m.T, err)
}

// wantRenewer wants the service to run, now and after the next boot, and the program to serve.
func (m *machine) wantRenewer(address string) {
	m.T.Helper()
	m.Expect(map[string]string{debian.AgentService: "active success"})
	if enabled := m.Show(debian.AgentService, "UnitFileState"); enabled != "enabled" {
		m.T.Errorf("%s is %s", debian.AgentService, enabled)
	}
	if _, err := os.Stat(filepath.Join(m.container.Root(), "etc/omen-agent/joined/document.json")); err != nil {
		m.T.Error(err)
	}
	must.OK(m.T, wait.Poll(m.Context, func(ctx context.Context) error {
		leaf, err := m.Story.World.Served(ctx, address)
		if err == nil && leaf.Subject.CommonName != "web.funlab.casa" {
			err = errors.New("it serves " + leaf.Subject.CommonName)
		}
		return err
	}))
}
