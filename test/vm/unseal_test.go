// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/tpmsim"
)

const (
	website     = "127.0.0.1:8444"
	websiteLink = "[Match]\nType=ether\n[Network]\nAddress=10.0.2.15/24\n"
	websiteConf = "server { listen 443 ssl; ssl_certificate /etc/nginx/omen/nginx.pem; ssl_certificate_key /etc/nginx/omen/nginx.pem; }\n"
	// outage is longer than a certificate lasts until its renewal, and shorter than its life.
	outage = 20 * time.Hour
	slow   = 15 * time.Minute // for OpenBao and its plugin, emulated on a busy machine
)

// TestPowerCut: one computer has OpenBao and nginx. It is without power until a renewal is due.
// Then it boots, nobody types anything, and nginx serves a new certificate.
func TestPowerCut(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 50*time.Minute)
	t.Cleanup(cancel)
	m := newServer(ctx, t)
	m.boot(systemd)
	m.types("systemctl start openbao.service")
	m.types("bao operator init -key-shares=3 -key-threshold=2 >/run/paper; sync")
	m.types("grep 'Unseal Key' /run/paper | omen auto-unseal --yes")
	m.types("until sed -n 's/^Initial Root Token: //p' /run/paper | bao login -no-print -; do sleep 1; done")
	m.types("omen init --yes --virtual-roots vendor.pem")
	m.types("omen apply --yes")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(m.types("bao read -field=certificate pki_root/cert/ca; rm .*-token; sync")))
	first := m.awaitWebsite(roots, time.Now())

	must.OK(m.T, m.computer.cut())
	later := time.Now().Add(outage)
	must.OK(m.T, m.computer.boot(ctx, systemd, fmt.Sprintf("systemd.clock_usec=%d", later.UnixMicro())))
	second := m.awaitWebsite(roots, first.NotAfter.Add(time.Hour))
	t.Logf("valid until %s, then until %s", first.NotAfter, second.NotAfter)
	m.Expect(map[string]string{"omen-auto-unseal.service": "active success", debian.AgentService: "active success"})
}

// newServer installs a computer with OpenBao, nginx and the three packages. Nothing is set up.
func newServer(ctx context.Context, t *testing.T) *machine {
	t.Helper()
	m := &machine{Host: &debian.Host{T: t, Context: ctx, Patience: slow}}
	dir := t.TempDir()
	root := debian.Root(filepath.Join(dir, "root"))
	m.layServer(root)
	var err error
	m.computer, err = newComputer(ctx, dir, string(root), tpmsim.DeviceState(t, 0), "restrict=on,hostfwd=tcp:"+website+"-:443")
	must.OK(m.T, err)
	m.Machine, m.computer.slower = m.computer, slow // OpenBao starts beside the guest agent
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(m.Inside("journalctl", "--no-pager", "-b", "-n", "150", "-o", "short-monotonic", "-u", "omen*", "-u", "openbao", "-u", "nginx"))
		}
		must.OK(m.T, m.computer.cut())
	})
	must.OK(m.T, os.RemoveAll(string(root)))
	return m
}

func (m *machine) layServer(root debian.Root) {
	m.T.Helper()
	tools, err := testnet.FindTools()
	must.OK(m.T, err)
	bao, err := baotest.FindBao()
	must.OK(m.T, err)
	must.OK(m.T, root.Unpack(m.Context, tools.Module, "debian-podman.tar")) // it has a kernel and nginx
	must.OK(m.T, exec.CommandContext(m.Context, "install", bao, filepath.Join(string(root), "usr/bin/bao")).Run())
	must.OK(m.T, root.LayOpenBao(m.Context, "openbao.service", slow))
	for name, text := range map[string]string{
		"/etc/systemd/network/10-lan.network": websiteLink, "/etc/nginx/conf.d/site.conf": websiteConf,
		"/root/vendor.pem": string(tpmsim.TestCA(m.T).PEM()),
		"/root/fleet.toml": "server = \"https://bao.example.test:8200\"\n[host.bao]\nnginx = \"bao.example.test\"\n",
	} {
		must.OK(m.T, root.Write(name, text))
	}
	for _, name := range []string{"omen", "omen-agent", "openbao-plugin-auth-tpm"} {
		must.OK(m.T, root.InstallPackage(m.Context, tools, name))
	}
	must.OK(m.T, root.Chroot(m.Context, "systemctl", "enable", "systemd-networkd.service"))
}

// types is what a shell says of a line that root types, which has to succeed.
func (m *machine) types(line string) string {
	m.T.Helper()
	began := time.Now()
	said := m.MustRun("timeout", fmt.Sprint(slow.Seconds()), "sh", "-ec", debian.OpenBaoProfile+" BAO_CLIENT_TIMEOUT=10m; cd; "+line)
	m.T.Logf("%.0f s: %s", time.Since(began).Seconds(), line)
	return said
}

// awaitWebsite waits until nginx serves a certificate that is valid at that time.
func (m *machine) awaitWebsite(roots *x509.CertPool, at time.Time) (leaf *x509.Certificate) {
	m.T.Helper()
	ctx, cancel := context.WithTimeout(m.Context, slow)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: roots, ServerName: "bao.example.test", Time: func() time.Time { return at }}}
	for tick := time.Tick(2 * time.Second); ; <-tick { // a handshake is dear for the computer
		attempt, cancel := context.WithTimeout(ctx, 20*time.Second)
		connection, err := dialer.DialContext(attempt, "tcp", website)
		cancel()
		if err == nil {
			defer connection.Close()
			return connection.(*tls.Conn).ConnectionState().PeerCertificates[0]
		}
		if ctx.Err() != nil {
			m.T.Fatal(err)
		}
	}
}
