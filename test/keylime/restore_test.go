// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package keylime_test

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// forgetIMAPositions is the statement with which "omen-setup restore" makes the verifier read each log from its start.
const forgetIMAPositions = "UPDATE verifiermain SET boottime = 0, next_ima_ml_entry = 0, pcr10 = NULL"

var keylimeDatabases = []string{verifierDatabase, strings.Replace(verifierDatabase, "cv_data", "reg_data", 1)}

func (c *controllerEnv) backUpDatabases() {
	c.t.Helper()
	for _, database := range keylimeDatabases {
		must.Get(c.Spire.MustRun(c.ctx, "rm", "-f", database+".backup"))(c.t)
		c.runSQL(c.ctx, c.t, database, "vacuum into '"+database+".backup'")
	}
}

// restoreDatabases restarts the servers on their backups, with a new controller. It first runs sql on the
// verifier's database.
func (c *controllerEnv) restoreDatabases(sql string) {
	c.t.Helper()
	c.killVerifier()
	must.Get(c.Spire.MustRun(c.ctx, "sh", "-c", `kill -KILL "-$(cat /run/omen-agent/registrar.pid)"`))(c.t)
	for _, database := range keylimeDatabases {
		must.Get(c.Spire.MustRun(c.ctx, "sh", "-c", `rm -f "$0"-* && cat "$0.backup" >"$0"`, database))(c.t)
	}
	c.runSQL(c.ctx, c.t, verifierDatabase, sql)
	c.renew(c.ctx, c.t, c.Spire)
	c.poller = c.startPoller(c.ctx, c.t)
}

// checkAttestationGoesOn waits for new attestations, and for a healthy state.
func (c *controllerEnv) checkAttestationGoesOn() {
	c.t.Helper()
	first := c.waitForAttestation(c.ctx, c.t, 0)
	c.waitForAttestation(c.ctx, c.t, first.Count+1)
	c.waitUntilShown(attestedWithBase, "")
}

// rebootIntoOtherLog reboots a host that has run true and then false. The new IMA log is just as long, so the
// Keylime agent would continue it from the old position.
func (c *controllerEnv) rebootIntoOtherLog() {
	c.t.Helper()
	must.OK(c.t, c.agent.Reboot(c.ctx))
	must.OK(c.t, c.agent.Measure("/usr/bin/false"))
	must.OK(c.t, c.agent.Measure("/usr/bin/true"))
}

func TestRestoredServersAttestHostThatHasRenewedAndRebooted(t *testing.T) {
	c := newControllerEnv(t)
	must.OK(t, c.agent.Measure("/usr/bin/false"))
	c.attestWithBasePolicy(testnet.AuthIP)
	c.backUpDatabases()
	c.renew(c.ctx, t, c.Auth)
	c.rebootIntoOtherLog()
	c.waitForAgentPort()
	c.restoreDatabases(forgetIMAPositions)
	c.checkAttestationGoesOn()

	t.Log("the verifier has given up on the host, and the registrar has its previous certificate")
	c.restoreDatabases("UPDATE verifiermain SET operational_state = 7, last_event_id = 'internal.verifier.not_reachable'")
	c.waitForState("auth", "pending")
	c.checkAttestationGoesOn()

	t.Log("a violation from before the backup stays")
	c.violatePolicy()
	c.waitForState("auth", "failing")
	c.backUpDatabases()
	c.reboot()
	c.restoreDatabases(forgetIMAPositions)
	c.pollUntilAlarm("Keylime fails auth, which is quarantined")
}
