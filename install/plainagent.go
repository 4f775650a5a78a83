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

// warnOfPlainAgent warns if the installation turns mTLS on for a running agent. The verifier keeps
// using plain HTTP for an agent that was added without mTLS. The tenant's host updates an agent that has attest.
func warnOfPlainAgent(ctx context.Context, f *found, agent *member) {
	if f.site.Attestation.Covers(keylime.Agent) {
		return
	}
	p := agent.program
	versions, err := probe.PlainVersion(ctx, p.address)
	if err != nil || !versions.Known() {
		return
	}
	uuid := cmp.Or(plainAgentUUID(ctx, p.address, versions.One), configuredUUID(f, p), "UUID")
	update := termsafe.Command("keylime_tenant", "-c", "update", "--uuid", uuid, "-t", contactAddress(agent.fresh.Leaf()))
	f.site.Log.Warn("mTLS is turned on for the Keylime agent; a verifier that added it without mTLS stops attesting it",
		"hint", "after this renewal, run on the tenant's host, with the policy options that the agent was added with: "+update)
}

// configuredUUID returns the UUID in an agent's configuration, or "" if the agent derives its UUID.
func configuredUUID(f *found, agent *program) string {
	id, err := agent.profile.ReadIdentity(f.site.Root, agent.controller.Environment())
	if err != nil || !id.IsLiteral() {
		return ""
	}
	return id.UUID
}

var agentID = regexp.MustCompile(`^[0-9a-fA-F-]{32,64}$`)

// plainAgentUUID asks an agent for its UUID over plain HTTP. It returns "" if that fails.
func plainAgentUUID(ctx context.Context, address, apiVersion string) string {
	var info struct {
		UUID string `json:"agent_uuid"`
	}
	err := probe.PlainResults(ctx, address, "/v"+url.PathEscape(apiVersion)+"/agent/info", &info)
	if err != nil || !agentID.MatchString(info.UUID) {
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
