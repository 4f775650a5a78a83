// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"crypto/tls"
	"net/http"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// newAttestedEnv returns an environment in which the host auth is attested with the policy "base".
func newAttestedEnv(t *testing.T, options ...envOption) *controllerEnv {
	t.Helper()
	c := newControllerEnv(t, options...)
	c.attestWithBasePolicy(testnet.AuthIP)
	return c
}

func (c *controllerEnv) attestWithBasePolicy(address string) {
	c.t.Helper()
	c.storePolicy("base")
	c.setAttestConfig("base", address, false)
	c.waitForState("auth", "attested")
}

// storePolicy stores a runtime policy that allows what the host auth has run since it booted.
func (c *controllerEnv) storePolicy(name string) {
	c.t.Helper()
	must.OK(c.t, c.Spire.StoreRuntimePolicy(c.ctx, name, must.Get(c.agent.RuntimePolicy())(c.t)))
}

// cutPower is like reboot, but the TPM is not shut down.
func (c *controllerEnv) cutPower() {
	c.t.Helper()
	must.OK(c.t, c.agent.CutPower(c.ctx))
	must.OK(c.t, c.agent.Measure("/usr/bin/true"))
}

func TestPowerLossIsRecoveredButViolationIsNot(t *testing.T) {
	c := newAttestedEnv(t)
	// Let the TPM's clock run for longer than the reboot takes, so that it visibly goes back.
	c.waitForAttestation(c.ctx, t, 12)
	c.cutPower()
	c.waitForAgentStatus(c.ctx, t, time.Minute, func(s agentStatus) bool { return s.State == stateInvalidQuote })
	c.poller = c.startPoller(c.ctx, t) // the controller has lost power too
	c.waitForState("auth", "pending power-loss")
	c.waitForState("auth", "attested")
	checkEqual(t, c.poll(5), "")
	c.checkHostState("auth", "active")

	t.Log("a power loss does not clear a violation")
	c.violatePolicy()
	before := c.verifierSnapshot()
	c.cutPower()
	c.waitForAgentPort()
	c.pollUntilAlarm("Keylime fails auth, which is quarantined")
	checkEqual(t, c.verifierSnapshot(), before)

	t.Log("the old verdict does not count while the operator's reset is waiting for the host")
	must.OK(t, c.agent.Stop(c.ctx))
	c.writeAuthEndpoint("host/auth/enable", nil)
	c.poll(25)
	c.checkHostState("auth", "active")
	c.reboot()
	c.waitForState("auth", "attested")
}

// The verifier checks no host name, so it accepts a response from any machine of the fleet.
func TestResponseFromOtherMachineCausesNoQuarantine(t *testing.T) {
	c := newAttestedEnv(t)
	otherCert := must.Get(c.Spire.KeyPair("registrar"))(t)
	must.OK(t, c.agent.Stop(c.ctx))
	server := &http.Server{Handler: http.NotFoundHandler()}
	go server.Serve(must.Get(tls.Listen("tcp", testnet.AuthIP+":9002", &tls.Config{Certificates: []tls.Certificate{otherCert}}))(t))
	c.waitForAgentStatus(c.ctx, t, time.Minute, func(s agentStatus) bool { return s.State == stateFailed })
	must.OK(t, server.Close())
	c.reboot()

	checkEqual(t, c.poll(5), "warning attestation: Keylime does not attest auth (failing)")
	checkContains(t, c.hostRecord("auth").Status.Reason, "internal.verifier.no_quote")
	c.checkHostState("auth", "active")
}
