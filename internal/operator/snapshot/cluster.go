// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"crypto/x509"

	"funlab.casa/omen/internal/operator/audit"
	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/shared/joindoc"
)

// Probe is the outcome of connecting to one published address.
type Probe struct {
	openbao.Listener
	Address string
	Err     error
}

// IsUsable reports whether an unsealed OpenBao has responded.
func (p Probe) IsUsable() bool { return p.Err == nil && !p.Sealed }

// probeListeners connects to every published address in the same way as the hosts do.
func (r *reader) probeListeners() {
	r.Listeners = map[string][]Probe{}
	for digest, d := range r.Documents {
		r.Listeners[digest] = openbao.ParallelMap(joindoc.DedupAddresses(d.Addresses), func(address string) Probe {
			listener, err := openbao.ProbeListener(r.bao.Context(), address, d)
			return Probe{listener, address, err}
		})
	}
	if len(r.Documents) == 0 {
		r.OwnChains = r.bao.Child().VerifiedChains()
	}
}

// Cluster describes whether OpenBao's nodes would survive a restart.
type Cluster struct {
	Plugin  audit.Result
	Nodes   openbao.Nodes // running nodes; nil if the token may not query them
	Server  Section[setup.ServerStatus]
	Members Section[[]string] // members of the raft cluster

	// These fields are set only for a Shamir seal. The key shares of auto-unseal are in local files.
	HasOtherNodes bool
	AutoUnsealErr error
}

func (r *reader) readCluster() {
	c := &r.Cluster
	c.Plugin, c.Nodes = audit.CheckPlugin(r.bao)
	c.Server = readSection(r.bao, func(bao *openbao.Client) setup.ServerStatus {
		return openbao.Get[setup.ServerStatus](bao.WithNamespace(""), "sys/seal-status")
	})
	if c.Server.Value.Storage == "raft" && c.Nodes != nil {
		c.Members = readSection(r.bao, (*openbao.Client).RaftMembers)
	}
	if c.Server.Value.Seal == autounseal.Shamir {
		c.HasOtherNodes = len(c.Nodes) != 1 || !c.Nodes[0].IsLocal()
		c.AutoUnsealErr = r.checkAutoUnseal()
	}
}

func (r *reader) checkAutoUnseal() error {
	var machine autounseal.Machine
	if enabled, err := machine.HasShares(); !enabled {
		return err
	}
	var published []*x509.Certificate
	if r.Fleet.Value.Digest != "" {
		published = r.Fleet.Value.ServerCAs()
	}
	return machine.CheckListener(r.bao.Context(), published)
}
