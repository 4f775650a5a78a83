// SPDX-License-Identifier: Apache-2.0

//go:build long

package takeover_test

import (
	"bytes"
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/matrix"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// containerCount is the number of containers that run scenarios concurrently. They are idle most of
// the time.
const containerCount = 7

// TestPairwiseTakeover runs all pairwise scenarios in containers with systemd and the agent's
// package.
func TestPairwiseTakeover(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Minute)
	t.Cleanup(cancel)
	network := newNetwork(ctx, t)
	scenarios := matrix.Sample(pairwiseScenarios(), 3)
	slices.SortStableFunc(scenarios, func(a, b scenario) int { return strings.Compare(b.startSpeed, a.startSpeed) }) // slow scenarios first
	for hostIndex := range containerCount {
		h := addHost(ctx, t, network, hostIndex+1)
		must.OK(t, network.InstallKeylime(ctx, h, testnet.Agent))
		t.Run(h.Name, func(t *testing.T) {
			t.Parallel()
			host := bootContainer(ctx, t, network.Tools, h)
			for i := hostIndex; i < len(scenarios); i += containerCount {
				t.Run(scenarios[i].String(), func(t *testing.T) {
					r := &runner{testHost: host, T: t, ctx: ctx}
					r.checkTakeover(newDeployment(scenarios[i], 22000+i))
				})
			}
		})
	}
}

// bootContainer boots a Debian container with the TPM and name of h. It locks the test's goroutine
// to its thread, because the container is killed when that thread exits.
func bootContainer(ctx context.Context, t *testing.T, tools testnet.Tools, h *testnet.Host) *testHost {
	t.Helper()
	runtime.LockOSThread()
	fakeAgent, err := tools.Program("fake-keylime-agent")
	must.OK(t, err)
	c := nspawn.NewFixture(ctx, t, tools.Module, &nspawn.Container{
		Archive: "debian-services.tar", ShareNetwork: true, Name: h.Name,
		ReadOnlyBinds: []string{fakeAgent + ":/usr/bin/keylime_agent"}, WritableBinds: []string{nspawn.TPMBind(h.TPM)},
	})
	head := strings.ReplaceAll(baseAgentConfig(h), h.TPM.Device(), nspawn.TPMDevice(h.TPM))
	root := c.RootFS()
	must.OK(t, root.Provision(ctx, tools, h))
	must.OK(t, root.Chroot(ctx, "systemctl", "disable", "nginx", "apache2", "haproxy", "postgresql", "mosquitto", debian.KeylimeAgentService))
	must.OK(t, c.Boot(ctx))
	host := &testHost{command: c.Command, baseConfig: head, hasSystemd: true}
	r := &runner{testHost: host, T: t, ctx: ctx}
	r.installHelpers()
	return host
}

// TestServiceRenewsInAnySetupOrder varies when the agent starts, relative to three other steps:
// creating the certificate directory, installing the program, and adding its table to agent.toml.
// omen-agent.service must renew in every order and for every parent directory, with or without a
// manual first renewal.
func TestServiceRenewsInAnySetupOrder(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute)
	t.Cleanup(cancel)
	network := newNetwork(ctx, t)
	for i, tc := range []struct{ order, serviceParentDir, manualParentDir string }{
		{"agent dir program table", "/srv", "/data"},
		{"dir agent program table", "/opt", "/usr/local/share"},
		{"dir program agent table", "/home", "/mnt"},
		{"dir program table agent", "/etc", "/root"},
	} {
		h := addHost(ctx, t, network, i+1)
		must.OK(t, network.InstallKeylime(ctx, h, testnet.Agent))
		t.Run(tc.order, func(t *testing.T) {
			t.Parallel()
			host := bootContainer(ctx, t, network.Tools, h)
			host.baseConfig += "\n[[certificate]]\nname = \"first\"\nprofile = \"general\"\nusage = \"server\"\ncommon_name = \"" + commonName +
				"\"\n[certificate.files]\nfolder = \"/etc/first\"\n" // an unrelated certificate keeps the agent running
			s := scenario{"python", "rsa", "reload", "root", "root", "dir", "quick", "sealed"}
			r := &runner{testHost: host, T: t, ctx: ctx}
			r.checkSetupOrder(newDeployment(s, 23000+2*i).withParentDir(tc.serviceParentDir), strings.Fields(tc.order), false)
			r.checkSetupOrder(newDeployment(s, 23001+2*i).withParentDir(tc.manualParentDir), strings.Fields(tc.order), true)
		})
	}
}

// checkSetupOrder performs the setup steps in the given order, and checks that omen-agent.service
// renews the certificate.
func (r *runner) checkSetupOrder(d deployment, order []string, renewManuallyFirst bool) {
	r.Helper()
	r.writeFile(testnet.AgentConfig, r.baseConfig, "0644")
	r.mustShell("systemctl stop omen-agent.service")
	for _, step := range order {
		switch step {
		case "agent":
			r.mustShell("systemctl daemon-reload; systemctl start omen-agent.service || true")
		case "dir":
			r.mustShell(`install -d "$1" "$2"`, d.certDir, d.homeDir)
		case "program":
			r.writeManualCertificate(d)
			r.installServer(d)
			r.mustShell(d.startScript())
			r.waitForServer(d, true)
		case "table":
			r.writeAgentConfig(d, r.serviceConfig(d))
		default:
			r.Fatalf("unknown setup step %q", step)
		}
	}
	var first []byte
	if renewManuallyFirst {
		// Wait until the daemon is idle, so that it does not install at the same time as the manual
		// renewal.
		r.mustShell("until systemctl show -P StatusText omen-agent.service | grep -q 'next renewal'; do sleep 0.1; done")
		r.renew(0)
		first = r.waitForNewCertificate(d, nil)
		r.mustShell(`sed -i 's/^usage/ttl = "12h"\nusage/' ` + testnet.AgentConfig) // make the service renew now instead of in 16 hours
	}
	r.mustShell("systemctl daemon-reload; systemctl start omen-agent.service; systemctl reload omen-agent.service")
	r.waitForNewCertificate(d, first)
}

// waitForNewCertificate waits until the server presents a new certificate, and returns it. The
// certificate must differ from both old and the manually installed certificate.
func (r *runner) waitForNewCertificate(d deployment, old []byte) []byte {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.ctx, 3*time.Minute) // the agent renews at most once a minute
	defer cancel()
	var served []byte
	err := wait.Poll(ctx, func(context.Context) error {
		served = r.servedCertificate(d)
		if served == nil || bytes.Equal(served, old) || issuerName(served) == manualIssuer {
			return fmt.Errorf("%s serves a certificate issued by %s", d.address(), issuerName(served))
		}
		return nil
	})
	if err != nil {
		output, _ := r.run("journalctl", "--no-pager", "-n", "30", "-o", "cat", "-u", "omen-agent.service")
		r.Fatalf("the service does not renew: %v\n%s", err, output)
	}
	return served
}
