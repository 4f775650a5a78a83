// SPDX-License-Identifier: Apache-2.0

//go:build long

package keylime_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/tpmsim"
)

func oversizedCertificate(t *testing.T) string {
	t.Helper()
	key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "large"}, NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour),
		ExtraExtensions: []pkix.Extension{{Id: []int{2, 999, 1}, Value: make([]byte, 800<<10)}},
	}
	der := must.Get(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))(t)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func TestUnknownRegistrationsDoNotAffectHosts(t *testing.T) {
	c := newControllerEnv(t)
	stranger := tpmsim.Start(t)
	c.registerWithCert(c.ctx, t, "large", stranger, true, oversizedCertificate(t))
	c.register(c.ctx, t, "stranger", stranger, true)
	// Copy that registration, which is much faster than activating a thousand.
	c.runSQL(c.ctx, t, "/var/lib/keylime/reg_data.sqlite", `
		create temporary table copies as
			with recursive numbers(n) as (select 1 union all select n + 1 from numbers where n < 1000)
			select registrarmain.* from registrarmain, numbers where agent_id = 'stranger';
		update copies set agent_id = 'stranger-' || rowid;
		insert into registrarmain select * from copies`)

	c.poll(5)
	c.attestWithBasePolicy(testnet.AuthIP)
	state := c.fleetState()
	if !state.Poll.IsCurrent() || len(state.Unknown) != keylimestate.MaxUnknownMachines {
		t.Fatalf("%d unknown machines after the poll %+v", len(state.Unknown), state.Poll)
	}
	if want := (keylimestate.Machine{UUID: "large"}); state.Unknown[0] != want {
		t.Errorf("the oversized registration is listed as %+v", state.Unknown[0])
	}
	c.violatePolicy()
	c.pollUntilAlarm("Keylime fails auth, which is quarantined")
}

// changeEPS is TPM2_ChangeEPS with the empty platform password. It gives a TPM a new EK.
const changeEPS = "8002" + "0000001b" + "00000124" + "4000000c" + "00000009" + "400000090000000000"

func TestManyPullHostsChangeStateAtOnce(t *testing.T) {
	const hosts = 200
	c := newControllerEnv(t)
	device := tpmsim.Start(t)
	for n := range hosts {
		name := fmt.Sprint("node", n)
		must.Get(device.Send(must.Get(hex.DecodeString(changeEPS))(t)))(t)
		c.writeAuthEndpoint("host/"+name, map[string]any{"tpm_ids": tpmID(t, device), "roles": testnet.AgentRole})
		c.writeAuthEndpoint("host/"+name+"/keylime", map[string]any{"address": testnet.AuthIP})
		c.register(c.ctx, t, name, device, true)
		c.addUnreachableAgent(c.ctx, t, name)
	}
	for n := range hosts {
		c.waitForVerifierToGiveUp(c.ctx, t, fmt.Sprint("node", n))
	}
	checkAll := func(want keylimestate.State) {
		t.Helper()
		state := c.fleetState()
		matching := lists.Filter(state.Hosts, func(h keylimestate.Host) bool { return h.Active && h.Status.State == want })
		if !state.Poll.IsCurrent() || len(matching) != hosts {
			t.Fatalf("%d hosts are active and %s after the poll %+v", len(matching), want, state.Poll)
		}
	}
	c.poll(1)
	checkAll(keylimestate.GivenUp)

	c.runSQL(c.ctx, t, verifierDatabase, "update verifiermain set operational_state = 9, last_event_id = 'ima.validation.ima-ng.not_in_allowlist'")
	c.poll(1)
	checkAll(keylimestate.Failing)
	checkContains(t, c.poll(4), "critical quarantine: automatic quarantine is suspended", "(200 hosts)")
	checkAll(keylimestate.Failing)
}
