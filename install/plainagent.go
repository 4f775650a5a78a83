// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
	"crypto/x509"
	"net/url"
	"regexp"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/util/termsafe"
)

// warnIfEnablingMTLS warns if the installation turns mTLS on for a running agent. The verifier keeps
// using plain HTTP for an agent that was added without mTLS. The tenant's host updates an agent that has attest.
func warnIfEnablingMTLS(ctx context.Context, hs *hostState, agent *member) {
	if hs.config.Attestation.Covers(keylime.Agent) {
		return
	}
	svc := agent.service
	versions, err := probe.PlainVersion(ctx, svc.address)
	if err != nil || !versions.Known() {
		return
	}
	uuid := cmp.Or(fetchAgentUUID(ctx, svc.address, versions.One), configuredUUID(hs, svc), "UUID")
	update := termsafe.Command("keylime_tenant", "-c", "update", "--uuid", uuid, "-t", contactAddress(agent.newPair.Leaf()))
	hs.config.Log.Warn("mTLS is turned on for the Keylime agent; a verifier that added it without mTLS stops attesting it",
		"hint", "after this renewal, run on the tenant's host, with the policy options that the agent was added with: "+update)
}

// configuredUUID returns the UUID in an agent's configuration, or "" if the agent derives its UUID.
func configuredUUID(hs *hostState, agent *managedService) string {
	id, err := agent.profile.ReadIdentity(hs.config.Root, agent.controller.Environment())
	if err != nil || !id.IsLiteral() {
		return ""
	}
	return id.UUID
}

var agentUUIDPattern = regexp.MustCompile(`^[0-9a-fA-F-]{32,64}$`)

// fetchAgentUUID asks an agent for its UUID over plain HTTP. It returns "" if that fails.
func fetchAgentUUID(ctx context.Context, address, apiVersion string) string {
	var info struct {
		UUID string `json:"agent_uuid"`
	}
	err := probe.PlainResults(ctx, address, "/v"+url.PathEscape(apiVersion)+"/agent/info", &info)
	if err != nil || !agentUUIDPattern.MatchString(info.UUID) {
		return ""
	}
	return info.UUID
}

// contactAddress returns an address in the agent's certificate at which other hosts can reach it.
func contactAddress(leaf *x509.Certificate) string {
	for _, ip := range leaf.IPAddresses {
		if !ip.IsLoopback() {
			return ip.String()
		}
	}
	return leaf.Subject.CommonName
}
