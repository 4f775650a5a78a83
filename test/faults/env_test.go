// SPDX-License-Identifier: Apache-2.0

package faults_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"path"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

// A testEnv is a test network with one OpenBao server, which each host reaches through its own
// networkProxy.
type testEnv struct {
	*scenarios.Env
	baoKeyPair tls.Certificate // OpenBao's TLS certificate and key
	baoRoots   *x509.CertPool  // CA of OpenBao's TLS certificate
	hostCount  int
}

// newTestEnv starts OpenBao, and creates one host for each name. Each host has renewed once.
func newTestEnv(t *testing.T, timeout time.Duration, names ...string) (context.Context, *testEnv, []*testHost) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), timeout)
	env := &testEnv{Env: &scenarios.Env{}}
	t.Cleanup(func() {
		if t.Failed() && env.Network != nil {
			t.Log(env.Network.TailLogs(15))
		}
		cancel()
		must.OK(t, env.Close())
	})
	for _, step := range scenarios.ManualSteps()[:2] {
		if _, err := step.Run(ctx, env.Env); err != nil {
			t.Fatalf("%s: %v", step.Name, err)
		}
	}
	env.startFakeRegistrar(t)
	certificate := must.Get(env.Spire.ReadFile("/etc/openbao/tls.crt"))(t)
	env.baoKeyPair = must.Get(tls.X509KeyPair(certificate, must.Get(env.Spire.ReadFile("/etc/openbao/tls.key"))(t)))(t)
	env.baoRoots = x509.NewCertPool()
	env.baoRoots.AppendCertsFromPEM(must.Get(env.Spire.ReadFile(testnet.BaoCAFile))(t))
	var hosts []*testHost
	for _, name := range names {
		hosts = append(hosts, env.addHost(ctx, t, name))
	}
	var group errgroup.Group
	group.SetLimit(4)
	// Change /etc/hosts only now, because adding a host rewrites that file on all hosts.
	for _, h := range hosts {
		h.routeThroughProxy(t)
		group.Go(func() error {
			_, err := scenarios.Renew(ctx, h.Host, 0)
			return err
		})
	}
	must.OK(t, group.Wait())
	return ctx, env, hosts
}

// startFakeRegistrar accepts and immediately closes connections on the port of the Keylime
// registrar. omen-agent only checks that this port is open before it restarts the Keylime agent.
func (env *testEnv) startFakeRegistrar(t *testing.T) {
	t.Helper()
	listener := must.Get((&net.ListenConfig{}).Listen(t.Context(), "tcp", testnet.SpireIP+":8890"))(t)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			_ = connection.Close()
		}
	}()
}

// webCertificateTOML configures a second certificate, so that each renewal makes two sign requests
// and installs two certificate sets.
const webCertificateTOML = `
[[certificate]]
name        = "web"
profile     = "general"
ttl = "24h" # forceRenewal replaces this text
usage       = "server"
common_name = %q
key         = "sealed"
[certificate.files]
folder = "/etc/web/omen"
`

// addHost creates and enrols a host with its own TPM and proxies, and installs the Keylime agent on
// it.
func (env *testEnv) addHost(ctx context.Context, t *testing.T, name string) *testHost {
	t.Helper()
	env.hostCount++
	base := must.Get(env.Network.AddHost(ctx, name, fmt.Sprintf("10.10.2.%d", 100+env.hostCount)))(t)
	dnsName := name + ".keylime." + testnet.Domain
	c := testnet.AgentCertificate(base.IP)
	c.CommonName = dnsName
	h := &testHost{Host: base, env: env, ttl: "24h", tpmProxy: newTPMProxy(t, base)}
	h.config = strings.Replace(base.AgentTOML([]testnet.Certificate{c}), base.TPM.Device(), h.tpmProxy.device(), 1) + fmt.Sprintf(webCertificateTOML, "web."+dnsName)
	h.networkProxy = newNetworkProxy(t, env, fmt.Sprintf("10.10.3.%d", env.hostCount))
	must.OK(t, env.Network.InstallKeylime(ctx, base, testnet.Agent))
	must.OK(t, base.WriteFile(testnet.AgentConfig, []byte(h.config), 0o644))
	must.OK(t, env.Network.Bao.AllowNames(ctx, testnet.HostNames{Host: name, Server: []string{dnsName, "web." + dnsName}, Address: []string{base.IP}}))
	must.OK(t, env.Network.Bao.Enrol(ctx, name, must.Get(base.ReadIdentity(ctx))(t)))
	env.Network.WatchLog(base, testnet.DaemonLog)
	return h
}

// routeThroughProxy edits the host's /etc/hosts so that OpenBao's name resolves to the host's
// networkProxy.
func (h *testHost) routeThroughProxy(t *testing.T) {
	t.Helper()
	hosts := string(must.Get(h.ReadFile("/etc/hosts"))(t))
	modified := strings.Replace(hosts, testnet.SpireIP+" ", h.networkProxy.ip+" ", 1)
	if modified == hosts {
		t.Fatalf("no %s in:\n%s", testnet.SpireIP, hosts)
	}
	must.OK(t, h.WriteFile("/etc/hosts", []byte(modified), 0o644))
}

// countStoredTokens returns the number of tokens from TPM logins that OpenBao has in its storage.
func (env *testEnv) countStoredTokens(ctx context.Context, t *testing.T) (count int) {
	t.Helper()
	admin := must.Get(env.Network.Bao.AdminClient(ctx))(t)
	list := must.Get(admin.Logical().ListWithContext(ctx, "auth/token/accessors"))(t)
	for _, accessor := range list.Data["keys"].([]any) {
		token := must.Get(admin.Auth().Token().LookupAccessorWithContext(ctx, accessor.(string)))(t)
		if strings.HasPrefix(token.Data["path"].(string), "auth/tpm/") {
			count++
		}
	}
	return count
}

// baseName returns the last element of a path, ignoring surrounding whitespace.
func baseName(name string) string { return path.Base(strings.TrimSpace(name)) }
