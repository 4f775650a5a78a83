// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/util/termsafe"
)

// renewFlags holds the flags of the commands that let a refused host log in again.
type renewFlags struct {
	File  string `short:"f" placeholder:"FILE" help:"Fleet file that says how to reach the hosts. Default: fleet.toml, if it exists."`
	NoSSH bool   `name:"no-ssh" help:"Do not make the hosts renew over SSH. They try again by themselves within an hour."`
}

// runPlanAndRenew is like runPlan, but then makes the named hosts renew. A failed renewal is only a
// note, because the plan has succeeded and omen-agent tries again by itself.
func (f renewFlags) runPlanAndRenew(s *session, p *plan.Plan, yes bool, names []string) error {
	hosts := f.reachableHosts(s, names)
	if len(p.Steps) > 0 && len(hosts) > 0 {
		p.Notef("afterwards, %s will renew over SSH", termsafe.Count(len(hosts), "host"))
	}
	if err := s.runPlan(p, yes); err != nil || p.Done == 0 {
		return err
	}
	client := new(remote.Client)
	for i, err := range openbao.ParallelMap(hosts, func(h *fleet.Host) error { return renewUnlessPaused(s.ctx, client, h) }) {
		if name := hosts[i].Name; err != nil {
			termsafe.Fprintf(s.stderr, "note: %s has not renewed: %s. To check and repair it, run: %s\n", name, err, termsafe.Command("omen", "apply", name))
		} else {
			termsafe.Fprintf(s.stderr, "%s has renewed its certificates\n", name)
		}
	}
	return nil
}

func (f renewFlags) reachableHosts(s *session, names []string) (hosts []*fleet.Host) {
	file, err := s.readOptionalFleet(f.File)
	if err != nil {
		termsafe.Fprintf(s.stderr, "note: no host will renew over SSH: %s\n", err)
	}
	for _, name := range names {
		if h := file.Find(name); h != nil && h.MayConnect() && !f.NoSSH {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

func renewUnlessPaused(ctx context.Context, client *remote.Client, h *fleet.Host) error {
	stopped, err := client.IsAgentStopped(ctx, h)
	if err != nil {
		return err
	}
	if stopped {
		return errors.New("omen-agent.service is stopped")
	}
	return client.Renew(ctx, h)
}
