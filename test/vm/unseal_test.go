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
	websiteAddress        = "127.0.0.1:8444"
	websiteNetworkdConfig = "[Match]\nType=ether\n[Network]\nAddress=10.0.2.15/24\n"
	websiteNginxConfig    = "server { listen 443 ssl; ssl_certificate /etc/nginx/omen/nginx.pem; ssl_certificate_key /etc/nginx/omen/nginx.pem; }\n"
	// outageDuration is long enough for a renewal to become urgent, but shorter than the certificate's
	// lifetime.
	outageDuration = 20 * time.Hour
	openBaoTimeout = 15 * time.Minute // OpenBao and its plugin are slow under emulation
)

// TestUnattendedRenewalAfterOutage runs OpenBao and nginx in one VM, which stays powered off
// until a renewal is due. After the next boot, nginx must serve a new certificate without any
// operator action.
func TestUnattendedRenewalAfterOutage(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 50*time.Minute)
	t.Cleanup(cancel)
	h := newOpenBaoHost(ctx, t)
	h.boot(normalInit)
	h.mustShell("systemctl start openbao.service")
	h.mustShell("bao operator init -key-shares=3 -key-threshold=2 >/run/paper; sync")
	h.mustShell("grep 'Unseal Key' /run/paper | omen auto-unseal --yes")
	h.mustShell("until sed -n 's/^Initial Root Token: //p' /run/paper | bao login -no-print -; do sleep 1; done")
	h.mustShell("omen init --yes --virtual-roots vendor.pem")
	h.mustShell("omen apply --yes")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(h.mustShell("bao read -field=certificate pki_root/cert/ca; rm .*-token; sync")))
	first := h.waitForWebsite(roots, "bao.example.test", time.Now())

	must.OK(h.T, h.vm.powerOff())
	later := time.Now().Add(outageDuration)
	must.OK(h.T, h.vm.boot(ctx, normalInit, fmt.Sprintf("systemd.clock_usec=%d", later.UnixMicro())))
	second := h.waitForWebsite(roots, "bao.example.test", first.NotAfter.Add(time.Hour))
	t.Logf("valid until %s, then until %s", first.NotAfter, second.NotAfter)
	h.CheckUnitStates(map[string]string{"omen-auto-unseal.service": "active success", debian.AgentService: "active success"})
}

// newOpenBaoHost creates a VM with OpenBao, nginx and Omen's three packages. OpenBao is not
// initialized yet.
func newOpenBaoHost(ctx context.Context, t *testing.T) *testHost {
	t.Helper()
	h := &testHost{Host: &debian.Host{T: t, Context: ctx, Timeout: openBaoTimeout}}
	dir := t.TempDir()
	root := debian.Root(filepath.Join(dir, "root"))
	h.installOpenBaoAndNginx(root)
	var err error
	h.vm, err = newVirtualMachine(ctx, dir, string(root), tpmsim.DeviceState(t, 0), "restrict=on,hostfwd=tcp:"+websiteAddress+"-:443")
	must.OK(h.T, err)
	h.Machine = h.vm
	// OpenBao's startup slows down the guest agent, so the boot needs more time.
	h.vm.extraBootTime = openBaoTimeout
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(h.Output("journalctl", "--no-pager", "-b", "-n", "150", "-o", "short-monotonic", "-u", "omen*", "-u", "openbao", "-u", "nginx"))
		}
		must.OK(h.T, h.vm.powerOff())
	})
	must.OK(h.T, os.RemoveAll(string(root)))
	return h
}

func (h *testHost) installOpenBaoAndNginx(root debian.Root) {
	h.T.Helper()
	tools, err := testnet.FindTools()
	must.OK(h.T, err)
	bao, err := baotest.FindBao()
	must.OK(h.T, err)
	must.OK(h.T, root.Unpack(h.Context, tools.Module, "debian-podman.tar")) // this archive has a kernel and nginx
	must.OK(h.T, exec.CommandContext(h.Context, "install", bao, filepath.Join(string(root), "usr/bin/bao")).Run())
	must.OK(h.T, root.InstallOpenBao(h.Context, "openbao.service", openBaoTimeout))
	for name, text := range map[string]string{
		"/etc/systemd/network/10-lan.network": websiteNetworkdConfig, "/etc/nginx/conf.d/site.conf": websiteNginxConfig,
		"/root/vendor.pem": string(tpmsim.TestCA(h.T).PEM()),
		"/root/fleet.toml": "server = \"https://bao.example.test:8200\"\n[host.bao]\nnginx = \"bao.example.test\"\n",
	} {
		must.OK(h.T, root.WriteFile(name, text))
	}
	for _, name := range []string{"omen", "omen-agent", "openbao-plugin-auth-tpm"} {
		must.OK(h.T, root.InstallPackage(h.Context, tools, name))
	}
	must.OK(h.T, root.Chroot(h.Context, "systemctl", "enable", "systemd-networkd.service"))
}

// mustShell runs a shell script as root in the VM, and returns its output. It fails the test if the
// script fails.
func (h *testHost) mustShell(script string) string {
	h.T.Helper()
	start := time.Now()
	output := h.MustRun("timeout", fmt.Sprint(openBaoTimeout.Seconds()), "sh", "-ec", debian.OpenBaoExports+" BAO_CLIENT_TIMEOUT=10m; cd; "+script)
	h.T.Logf("%.0f s: %s", time.Since(start).Seconds(), script)
	return output
}

// waitForWebsite waits until nginx serves a certificate for name that is valid at validAt, and returns it.
func (h *testHost) waitForWebsite(roots *x509.CertPool, name string, validAt time.Time) (leaf *x509.Certificate) {
	h.T.Helper()
	ctx, cancel := context.WithTimeout(h.Context, openBaoTimeout)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: roots, ServerName: name, Time: func() time.Time { return validAt }}}
	tick := time.Tick(2 * time.Second) // poll slowly, because handshakes are expensive in the VM
	for {
		attempt, cancel := context.WithTimeout(ctx, 20*time.Second)
		conn, err := dialer.DialContext(attempt, "tcp", websiteAddress)
		cancel()
		if err == nil {
			defer conn.Close()
			return conn.(*tls.Conn).ConnectionState().PeerCertificates[0]
		}
		if ctx.Err() != nil {
			h.T.Fatal(err)
		}
		<-tick
	}
}
