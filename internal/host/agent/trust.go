// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"crypto/x509"
	"slices"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/trust"
)

// trustTracker returns the tracker for this agent's CA files.
func (a *Agent) trustTracker() *trust.Tracker {
	return &trust.Tracker{Agent: trustAdapter{a}, Config: a.config, Client: a.bao, StateDir: a.tpm.StateDir, Now: a.now, Log: a.log}
}

// trustAdapter implements trust.Agent. Check-ins use it concurrently with renewals, so it must not
// access Agent.trust.
type trustAdapter struct{ agent *Agent }

// WithStateLock implements trust.Agent.
func (t trustAdapter) WithStateLock(fn func()) error {
	return t.agent.updateState(func(*stateFile) { fn() })
}

// MayHaveInstalled implements trust.Agent.
func (t trustAdapter) MayHaveInstalled(anchorFile string, match func(*x509.Certificate) bool) bool {
	a := t.agent
	// Read the sets through a separate Agent, because a renewal may be replacing a.trust and
	// a.installer.Trust.
	readOnlyAgent := &Agent{config: a.config, installer: &install.Installer{Root: a.installer.Root, StateDir: a.installer.StateDir, Log: a.log}}
	return slices.ContainsFunc(readOnlyAgent.sets(), func(s certSet) bool {
		state := s.readState()
		return state.readError() != nil || slices.ContainsFunc(state.Inspected, func(leaf install.Inspected) bool {
			return a.certificate(leaf.Name).Anchor == anchorFile && slices.ContainsFunc(leaf.Presented, match)
		})
	})
}

// loadTrust rereads the CA files, which a CA rotation can change while the agent is running. After
// an error, the agent keeps the CAs that it loaded before.
func (a *Agent) loadTrust() error {
	snapshot, err := a.trustTracker().Load(a.systemTrust().InUse())
	if err != nil {
		return err
	}
	a.trust = snapshot
	clients, servers := snapshot.KeylimeBundles()
	a.installer.Trust = install.Trust{Clients: clients, Servers: servers}
	return nil
}

// SharesCA reports whether Keylime uses the same root CA for its client and server certificates.
func (a *Agent) SharesCA() bool { return a.trust.SharesCA() }

// Roots returns the roots in an anchor file, as they were last loaded.
func (a *Agent) Roots(file string) []*x509.Certificate { return a.trust.Roots(file) }

// followRotation updates the CA files from the chains in the signing responses. A newly announced
// root is therefore installed by the current renewal.
func (r *renewal) followRotation(ctx context.Context, chains trust.Chains) error {
	a := r.agent
	ctx, cancel := context.WithTimeout(ctx, pkiFetchTimeout)
	defer cancel()
	tracker := a.trustTracker()
	rotating := tracker.CompleteChains(ctx, &a.trust, chains)
	if rotating {
		if err := tracker.Follow(chains); err != nil {
			a.log.Warn("cannot update the CA files for a CA rotation", "error", err)
		}
	}
	chainChanged, err := tracker.CacheServerChain(chains)
	if err != nil {
		a.log.Warn("cannot update the CA chain of Keylime's servers, so keylime_tenant may reject Keylime agents until the next renewal",
			"mount", a.config.PKI.Path, "error", err)
	}
	if rotating || chainChanged {
		if err := a.loadTrust(); err != nil {
			return err
		}
	}
	r.sets = a.sets()
	return nil
}
