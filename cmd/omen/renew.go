// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"io"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

type renewCommand struct {
	Hosts []string `arg:"" placeholder:"HOST" help:"Names of hosts in the fleet file."`
	File  string   `short:"f" default:"fleet.toml" placeholder:"FILE" help:"Fleet file that says how to reach the hosts."`
}

// Help returns the long description for "omen renew --help".
func (*renewCommand) Help() string {
	return `Runs "omen-agent renew" on one host after another, which replaces all of the host's certificates and reloads
its services. It needs no token. It skips a host on which omen-agent.service is stopped, because that pauses
renewals. The exit code is 1 if any host has not renewed.`
}

// renewResult is an element of the JSON output of "omen renew".
type renewResult struct {
	Host     string   `json:"host"`
	Error    string   `json:"error,omitempty"`
	Warnings []string `json:"warnings,omitempty"`

	err error
}

// Run makes the hosts renew. They take turns, so that the servers behind a load balancer do not all
// restart at once.
func (c *renewCommand) Run(s *session) error {
	file, err := s.readFleet(c.File)
	if err != nil {
		return err
	}
	if err := checkHostsListed(file, c.Hosts); err != nil {
		return err
	}
	client := &remote.Client{OnWait: s.printWait, OnSiteFile: s.printHostNote}
	var results []renewResult
	var failed []string
	for _, name := range lists.Union(nil, c.Hosts...) {
		termsafe.Fprintf(s.stderr, "Renewing on %s...\n", name)
		result := renewHost(s.ctx, client, file.Find(name))
		if result.err != nil {
			termsafe.Fprintf(s.stderr, "%s: %s", name, termsafe.Text(formatFailure(&rollout.Result{Err: result.err})))
			failed = append(failed, name)
		}
		results = append(results, result)
	}
	if err := showResult(s, results, printRenewals); err != nil {
		return err
	}
	if len(failed) > 0 {
		return fmt.Errorf("not renewed: %s", abbreviateList(failed))
	}
	return nil
}

func printRenewals(w io.Writer, results []renewResult) {
	for _, r := range results {
		if r.Error == "" {
			termsafe.Fprintf(w, "%s has renewed its certificates\n", r.Host)
		}
		printEach(w, "  warning: %s\n", r.Warnings)
	}
}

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
	client := &remote.Client{OnWait: s.printWait, OnSiteFile: s.printHostNote}
	results := openbao.ParallelMap(hosts, func(h *fleet.Host) renewResult { return renewHost(s.ctx, client, h) })
	printRenewals(s.stderr, results)
	for _, r := range results {
		if r.err != nil {
			termsafe.Fprintf(s.stderr, "note: %s has not renewed: %s. To check and repair it, run: %s\n", r.Host, r.err, termsafe.Command("omen", "apply", r.Host))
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

func renewHost(ctx context.Context, client *remote.Client, h *fleet.Host) renewResult {
	warnings, err := renewUnlessPaused(ctx, client, h)
	if err != nil {
		return renewResult{Host: h.Name, Error: err.Error(), err: err}
	}
	return renewResult{Host: h.Name, Warnings: warnings}
}

func renewUnlessPaused(ctx context.Context, client *remote.Client, h *fleet.Host) (warnings []string, err error) {
	if h.SSHSetting == fleet.Off {
		return nil, errhint.Errorf("run this on the host: omen-agent renew", "the fleet file has ssh = false for the host")
	}
	if !h.SSH.ExplicitUser && !remote.IsLocal(h.SSH) {
		h.SSH.User = client.User(ctx, h.SSH.Host)
	}
	defer client.Disconnect(ctx, h)
	stopped, err := client.IsAgentStopped(ctx, h)
	if err != nil {
		return nil, err
	}
	if stopped {
		return nil, errhint.Errorf("unless renewals are paused on purpose, start it with: "+termsafe.Command("omen", "apply", h.Name), "omen-agent.service is stopped")
	}
	return client.RenewAll(ctx, h)
}
