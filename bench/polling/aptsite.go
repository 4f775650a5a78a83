// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	aptHostTable = `[host.auth]
address = "` + testnet.AuthIP + `"
agent = ["agent.keylime.` + testnet.Domain + `"]
agent_version = "0.2.9"
attest = true
`

	// emptyDpkgScript hides the test machine's packages, and adds hooks that print the time before and after omen-agent's.
	emptyDpkgScript = `for dir in /etc/dpkg /var/lib/dpkg /var/lib/apt /var/cache/apt; do mount -t tmpfs -o mode=0755 none $dir; done
mkdir -p /etc/apt/apt.conf.d /etc/dpkg/dpkg.cfg.d /var/lib/dpkg/updates /var/lib/dpkg/info /var/log/apt
touch /var/lib/dpkg/status
echo 'DPkg::Pre-Install-Pkgs { "echo before hook $(date +%s.%N)"; };' >/etc/apt/apt.conf.d/00time
echo 'DPkg::Pre-Install-Pkgs { "echo after hook $(date +%s.%N)"; };' >/etc/apt/apt.conf.d/99time`
)

// An aptSite is a fleet of pull agents. Besides simulated hosts, it has one that runs apt, omen-agent and a
// real Keylime agent.
type aptSite struct {
	*fleet
	host       *testnet.Host
	agent      *testnet.KeylimeAgent
	daemon     *testnet.Process // omen-agent on host
	controller *controller
	installed  int // the number of the last small package that host has installed
}

// newAptSite returns a site whose hosts are attested, and do not have attest_programs yet.
func newAptSite(ctx context.Context, network *testnet.Network, neighbours int, quoteInterval time.Duration) (*aptSite, error) {
	f, err := newFleet(ctx, network, neighbours, Pull, quoteInterval)
	if err != nil {
		return nil, err
	}
	s := &aptSite{fleet: f, host: network.Host(testnet.Auth)}
	if err := runSteps(ctx, s.servePackages, s.installPackages, s.joinHost, s.restartDaemon); err != nil {
		return nil, err
	}
	return s, s.pollUntilAll(ctx, isAttested)
}

// installPackages installs only the packages of [serverList] on the host.
func (s *aptSite) installPackages(ctx context.Context) error {
	if err := s.useSources(ctx, s.host, "main"); err != nil {
		return err
	}
	var names []string
	for _, p := range serverList().Installed {
		names = append(names, p.Name+"="+p.Version)
	}
	_, err := s.host.MustRun(ctx, "sh", "-ec", emptyDpkgScript+"\napt-get update\napt-get --yes install "+strings.Join(names, " ")+"\napt-get clean")
	return err
}

func (s *aptSite) joinHost(ctx context.Context) (err error) {
	if err := s.network.InstallStockKeylime(ctx, s.host, testnet.Agent); err != nil {
		return err
	}
	if s.agent, err = s.network.InstallKeylimeAgent(ctx, s.host); err != nil {
		return err
	}
	if err := s.agent.Measure("/usr/bin/small0"); err != nil {
		return err
	}
	certificate := testnet.AgentCertificate(s.host.IP)
	certificate.AgentVersion = "" // fleet.toml sets the version instead
	if err := s.host.WriteLocalConfig([]testnet.Certificate{certificate}); err != nil {
		return err
	}
	if err := s.operator.WriteFile("auth.toml", aptHostTable); err != nil {
		return err
	}
	_, err = s.run(ctx, "cat auth.toml >>fleet.toml && omen apply --yes")
	return err
}

func (s *aptSite) restartDaemon(context.Context) (err error) {
	if s.daemon != nil {
		if err := s.daemon.Stop(time.Minute); err != nil {
			return err
		}
	}
	s.daemon, err = s.host.Start(testnet.DaemonLog, "omen-agent", "run")
	return err
}

// awaitHooks lets the host log in, and waits until it has installed the hooks.
func (s *aptSite) awaitHooks(ctx context.Context) error {
	if err := s.restartDaemon(ctx); err != nil {
		return err
	}
	waitCtx, cancel := context.WithTimeout(ctx, wait.StartTimeout)
	defer cancel()
	err := s.daemon.WaitUntil(waitCtx, func(context.Context) error {
		if !s.host.Exists(programfiles.AptHookFile) {
			return errors.New("apt has no hook")
		}
		return nil
	})
	if err != nil {
		return err
	}
	return s.pollUntilAll(ctx, isAnswered)
}

// restartController returns after the first poll.
func (s *aptSite) restartController(ctx context.Context) (err error) {
	if s.controller != nil {
		if err := s.controller.process.Stop(time.Minute); err != nil {
			return err
		}
	}
	if s.controller, err = startController(s.spire, defaultPollInterval); err != nil {
		return err
	}
	_, err = s.controller.nextPoll(ctx)
	return err
}

// awaitQuotes returns nil once each host has passed two more quotes.
func (s *aptSite) awaitQuotes(ctx context.Context) error {
	verifier, err := s.verifierClient()
	if err != nil {
		return err
	}
	first, err := verifier.Agents(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return wait.Poll(ctx, func(ctx context.Context) error {
		agents, err := verifier.Agents(ctx)
		for uuid, agent := range agents {
			if agent.Count < first[uuid].Count+2 {
				return fmt.Errorf("the verifier does not attest %s: %s", agent.IP, agent)
			}
		}
		return err
	})
}
