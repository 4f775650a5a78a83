// SPDX-License-Identifier: Apache-2.0

package keylimeimage

import (
	"context"
	"errors"
	"fmt"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/operator/tenanthost"
	"funlab.casa/omen/internal/util/errhint"
)

// A Site finds a host's policies in the fleet file and in OpenBao, and reaches the verifier through the tenant's host.
type Site struct {
	*tenanthost.Policies
	client  *remote.Client
	connect func() *openbao.Client
}

// NewSite connects to nothing yet. file may be nil.
func NewSite(file *fleet.Fleet, client *remote.Client, connect func() *openbao.Client) *Site {
	return &Site{Policies: &tenanthost.Policies{Fleet: file, Runner: client}, client: client, connect: connect}
}

// Agent implements [Verifier].
func (s *Site) Agent(ctx context.Context, h *fleet.Host) (planner.KeylimeAgent, error) {
	if s.Fleet.Find(h.Name) != h {
		return planner.KeylimeAgent{}, errhint.Errorf("run the command in the directory of fleet.toml, or pass --file. Name the host as that file does",
			"its runtime policy is unknown, because no fleet file lists the host")
	}
	bao := s.connect()
	observed := snapshot.ForPlan(bao, s.Fleet, snapshot.PlanQuery{Hosts: []string{h.Name}, SkipOtherRoles: true})
	if err := bao.Err(); err != nil {
		return planner.KeylimeAgent{}, err
	}
	agent := planner.KeylimeAgentOf(s.Fleet, observed, h)
	if agent.UUID == "" {
		return agent, nil
	}
	if err := s.runOnTenant(ctx, nil, "list-attested"); err != nil {
		return agent, errhint.Errorf("the tenant's host needs this version of omen, and must reach the verifier", "%w", err)
	}
	return agent, nil
}

// AwaitAttestation implements [Verifier].
func (s *Site) AwaitAttestation(ctx context.Context, uuid string) error {
	return s.runOnTenant(ctx, []byte(uuid+"\n"), "await-attested")
}

func (s *Site) runOnTenant(ctx context.Context, input []byte, step string) error {
	tenant := tenanthost.Find(s.Fleet)
	if tenant == nil {
		return errors.New("no host in the fleet file has tenant")
	}
	if _, err := s.client.RunOmen(ctx, *tenant, input, "keylime-setup", step); err != nil {
		return fmt.Errorf("on %s: %w", tenant.Name, err)
	}
	return nil
}
