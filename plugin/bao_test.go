// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/attest"
	prover "funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// testHost is a host with a simulated TPM, driven by the real prover code.
type testHost struct {
	*prover.Prover
	identity *prover.Identity
}

func openTestHost(t *testing.T, tpm *tpmsim.TPM, ek string) *testHost {
	t.Helper()
	p, err := prover.Open(t.Context(), prover.Config{Device: tpm.Device(), EK: ek, EventLog: "none", StateDir: t.TempDir()})
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, p.Close()) })
	identity, err := p.Identity(t.Context(), attest.Selection{Bank: "sha256", PCRs: []int{0, 2, 4, 7}})
	must.OK(t, err)
	return &testHost{Prover: p, identity: identity}
}

// prepareLogin requests a challenge, checks that it has the given kind, and returns the login
// request that answers it.
func (s *baoServer) prepareLogin(host *testHost, role string, kind attest.Kind, keys ...[]byte) *attest.LoginRequest {
	s.t.Helper()
	c, err := s.challenge(s.challengeRequest(host, role))
	must.OK(s.t, err)
	if c.Kind != kind {
		s.t.Fatalf("challenge of kind %s, want %s", c.Kind, kind)
	}
	login, err := host.Login(s.t.Context(), prover.Claim{Role: role, Audience: testAudience, Keys: keys}, c)
	must.OK(s.t, err)
	return login
}

func (s *baoServer) challengeRequest(host *testHost, role string) *attest.ChallengeRequest {
	s.t.Helper()
	request, err := host.Request(s.t.Context(), role)
	must.OK(s.t, err)
	return request
}

// mustLogin logs the host in and fails the test if the login is rejected.
func (s *baoServer) mustLogin(host *testHost, role string, kind attest.Kind, keys ...[]byte) *api.SecretAuth {
	s.t.Helper()
	auth, err := s.login(s.prepareLogin(host, role, kind, keys...))
	must.OK(s.t, err)
	return auth
}

// TestLoginAgainstOpenBao logs in to a real OpenBao with software TPMs.
func TestLoginAgainstOpenBao(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	spire, other := openTestHost(t, tpmsim.Device(t, 0), ""), openTestHost(t, tpmsim.Device(t, 1), "p384")
	s := startBao(t)
	must.OK(t, s.root.Sys().EnableAuthWithOptions("tpm", &api.EnableAuthOptions{Type: pluginName}))
	s.write("auth/tpm/config", map[string]any{"virtual_roots": string(tpmsim.TestCA(t).PEM()), "audiences": testAudience})
	secret := s.write("auth/tpm/role/keylime", map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0,2,4,7", "token_policies": "keylime"})
	// The only warning is for the EK class "virtual". A role needs no boot check.
	if secret == nil || len(secret.Warnings) != 1 {
		t.Errorf("role warns %v", secret)
	}
	s.write("auth/tpm/role/service", map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0", "token_type": "service"})
	if secret := s.write("auth/tpm/host/spire", map[string]any{"tpm_ids": string(spire.identity.TPMID), "roles": "keylime,service"}); secret != nil {
		t.Errorf("enrolment says %v", secret)
	}
	key := []byte{1}
	auth := s.mustLogin(spire, "keylime", attest.KindActivate, key)
	s.checkToken(auth, string(spire.identity.TPMID))
	s.wantRenewalRejected(auth)

	// The order matters: each subtest depends on the server state that the previous one left.
	t.Run("known", func(t *testing.T) { s.withT(t).testKnownAK(spire) })
	t.Run("P-384", func(t *testing.T) { s.withT(t).testP384Activation(other) })
	t.Run("refusals", func(t *testing.T) { s.withT(t).testRefusals(spire, other) })
	t.Run("reload", func(t *testing.T) { s.withT(t).testReload(spire) })
	t.Run("reload of another mount", func(t *testing.T) { s.withT(t).testReloadOfOtherMount(spire) })
	t.Run("join document", func(t *testing.T) { s.withT(t).testJoinDocument() })
	t.Run("quota of a role", func(t *testing.T) { s.withT(t).testRoleQuota(spire) })
	t.Run("remount", func(t *testing.T) { s.withT(t).testRemount(spire) })
	t.Run("on-die CA chain", func(t *testing.T) { s.withT(t).testOnDieCAChain() })
}

func (s *baoServer) withT(t *testing.T) *baoServer {
	return &baoServer{t: t, root: s.root, anon: s.anon}
}

func (s *baoServer) testKnownAK(spire *testHost) {
	if auth := s.mustLogin(spire, "keylime", attest.KindKnown); auth.Metadata["boot"] != "not-checked" {
		s.t.Errorf("metadata %v", auth.Metadata)
	}
	s.write("auth/tpm/host/spire", map[string]any{"pcr_digests": hex.EncodeToString(spire.identity.PCRDigest)})
	if auth := s.mustLogin(spire, "keylime", attest.KindKnown); auth.Metadata["boot"] != "accepted" {
		s.t.Errorf("metadata %v", auth.Metadata)
	}
	_, err := s.login(s.prepareLogin(spire, "service", attest.KindKnown))
	// The role "service" quotes other PCRs, so the digest in the host record does not match.
	wantHTTPRefusal(s.t, err, attest.RuleEventLogNeeded)
	s.write("auth/tpm/host/spire", map[string]any{"pcr_digests": ""})
	s.wantRenewalRejected(s.mustLogin(spire, "service", attest.KindKnown))
}

// testReloadOfOtherMount checks that no last-seen data is lost when another mount is reloaded. The
// reload makes OpenBao terminate the plugin process that both mounts share.
func (s *baoServer) testReloadOfOtherMount(spire *testHost) {
	must.OK(s.t, s.root.Sys().EnableAuthWithOptions("other", &api.EnableAuthOptions{Type: pluginName}))
	lastSeen := func() any {
		secret, err := s.root.Logical().Read("auth/tpm/host/spire")
		must.OK(s.t, err)
		return secret.Data["last_seen"]
	}
	_, err := s.root.Sys().ReloadPlugin(&api.ReloadPluginInput{Mounts: []string{"auth/tpm/"}})
	must.OK(s.t, err)
	// This read starts the other mount in the new plugin process too.
	_, err = s.root.Logical().Read("auth/other/config")
	must.OK(s.t, err)
	stored := lastSeen()
	// Log in until last_seen changes. It has a resolution of one second.
	for lastSeen() == stored {
		s.mustLogin(spire, "keylime", attest.KindKnown)
	}
	last, pendingLogin := lastSeen(), s.prepareLogin(spire, "keylime", attest.KindKnown)
	_, err = s.root.Sys().ReloadPlugin(&api.ReloadPluginInput{Mounts: []string{"auth/other/"}})
	must.OK(s.t, err)
	if got := lastSeen(); got != last {
		s.t.Errorf("last seen %v, was %v", got, last)
	}
	_, err = s.login(pendingLogin)
	// As documented, a challenge from the previous plugin process is no longer valid.
	wantHTTPRefusal(s.t, err, attest.RuleChallenge)
	must.OK(s.t, s.root.Sys().DisableAuth("other"))
}

func (s *baoServer) testP384Activation(other *testHost) {
	_, err := s.login(s.prepareLogin(other, "keylime", attest.KindActivate))
	wantHTTPRefusal(s.t, err, attest.RuleHostUnknown)
	s.write("auth/tpm/host/auth", map[string]any{"tpm_ids": string(other.identity.TPMID), "roles": "keylime"})
	if auth := s.mustLogin(other, "keylime", attest.KindActivate); auth.Metadata["host"] != "auth" {
		s.t.Errorf("metadata %v", auth.Metadata)
	}
	_, err = s.root.Logical().Write("auth/tpm/host/thief", map[string]any{"tpm_ids": string(other.identity.TPMID)})
	var e *api.ResponseError
	if !errors.As(err, &e) || e.StatusCode != http.StatusBadRequest {
		s.t.Errorf("a TPM with two hosts: %v", err)
	}
}

func (s *baoServer) testRefusals(spire, other *testHost) {
	login := s.prepareLogin(spire, "keylime", attest.KindKnown)
	_, err := s.login(login)
	must.OK(s.t, err)
	_, err = s.login(login)
	wantHTTPRefusal(s.t, err, attest.RuleFreshness)

	login = s.prepareLogin(spire, "keylime", attest.KindKnown)
	login.Signature = s.prepareLogin(other, "keylime", attest.KindKnown).Signature
	_, err = s.login(login)
	wantHTTPRefusal(s.t, err, attest.RuleSignature)

	login = s.prepareLogin(spire, "keylime", attest.KindKnown)
	login.Keys = [][]byte{{1}}
	_, err = s.login(login)
	wantHTTPRefusal(s.t, err, attest.RuleFreshness)

	request := *s.challengeRequest(spire, "keylime")
	request.EKCertificate = bytes.Repeat([]byte{1}, attest.MaxCertificate+1)
	_, err = s.challenge(&request)
	wantHTTPRefusal(s.t, err, attest.RuleSize)
	request.V = 2
	_, err = s.challenge(&request)
	wantHTTPRefusal(s.t, err, attest.RuleSyntax)
	_, err = s.challenge(s.challengeRequest(spire, "other"))
	wantHTTPRefusal(s.t, err, attest.RuleRole)
	s.testWrappedChallenge(spire)
}

// testWrappedChallenge checks that a challenge request with response wrapping is rejected. OpenBao
// would store the wrapped response for an hour.
func (s *baoServer) testWrappedChallenge(spire *testHost) {
	wrappingClient, err := s.anon.Clone()
	must.OK(s.t, err)
	wrappingClient.SetWrappingLookupFunc(func(string, string) string { return "1h" })
	_, err = wrappingClient.Logical().Write("auth/tpm/challenge", requestData(s.t, s.challengeRequest(spire, "keylime")))
	wantHTTPRefusal(s.t, err, attest.RuleSyntax)
}

// testReload checks that a plugin reload invalidates outstanding challenges but keeps the AK
// pinned.
func (s *baoServer) testReload(spire *testHost) {
	m := s.prepareLogin(spire, "keylime", attest.KindKnown)
	s.write("sys/plugins/reload/backend", map[string]any{"plugin": pluginName})
	_, err := s.login(m)
	wantHTTPRefusal(s.t, err, attest.RuleChallenge)
	s.mustLogin(spire, "keylime", attest.KindKnown)
}

func (s *baoServer) testRoleQuota(spire *testHost) {
	s.write("sys/quotas/rate-limit/tpm", map[string]any{"path": "auth/tpm", "role": "keylime", "rate": 1, "interval": "1h"})
	var e *api.ResponseError
	for range 3 {
		if _, err := s.challenge(s.challengeRequest(spire, "keylime")); errors.As(err, &e) {
			break
		}
	}
	if e == nil || e.StatusCode != http.StatusTooManyRequests {
		s.t.Errorf("the role's quota has no effect: %v", e)
	}
	_, err := s.challenge(s.challengeRequest(spire, "service"))
	must.OK(s.t, err)
}

func (s *baoServer) testRemount(spire *testHost) {
	m := s.prepareLogin(spire, "service", attest.KindKnown)
	must.OK(s.t, s.root.Sys().DisableAuth("tpm"))
	must.OK(s.t, s.root.Sys().EnableAuthWithOptions("tpm", &api.EnableAuthOptions{Type: pluginName}))
	_, err := s.login(m)
	wantHTTPRefusal(s.t, err, attest.RuleChallenge)
}

// checkToken checks the lifetime, policies, metadata, type and entity alias of the token from a
// first login.
func (s *baoServer) checkToken(auth *api.SecretAuth, id string) {
	s.t.Helper()
	mounts, err := s.root.Sys().ListAuth()
	must.OK(s.t, err)
	if v := mounts["tpm/"].RunningVersion; v != linkedVersion {
		s.t.Errorf("plugin runs as %s", v)
	}
	if auth.LeaseDuration != 120 || auth.Renewable {
		s.t.Errorf("token for %d s, renewable %v", auth.LeaseDuration, auth.Renewable)
	}
	if !slices.Equal(auth.Policies, []string{"default", "keylime", "omen-host-spire"}) {
		s.t.Errorf("policies %v", auth.Policies)
	}
	want := map[string]string{
		"host": "spire", "role": "keylime", "boot": "not-checked", "ek_class": "virtual", "key_claim": "claimed",
		"key_sha256": "4bf5122f344554c53bde2ebb8cd2b7e3d1600ad631c385a5d7cce23c7785459a",
	}
	if !maps.Equal(auth.Metadata, want) {
		s.t.Errorf("metadata %v", auth.Metadata)
	}
	lookup, err := s.root.Auth().Token().Lookup(auth.ClientToken)
	must.OK(s.t, err)
	if lookup.Data["type"] != "batch" || lookup.Data["display_name"] != "tpm-spire" {
		s.t.Errorf("token %v", lookup.Data)
	}
	entity := s.write("identity/lookup/entity", map[string]any{"alias_name": id, "alias_mount_accessor": mounts["tpm/"].Accessor})
	aliases := fmt.Sprint(entity.Data["aliases"])
	alias := entity.Data["aliases"].([]any)[0].(map[string]any)
	if alias["name"] != id || fmt.Sprint(alias["metadata"]) != "map[host:spire]" {
		s.t.Errorf("aliases %s", aliases)
	}
}

// wantRenewalRejected checks that the token cannot renew itself.
func (s *baoServer) wantRenewalRejected(auth *api.SecretAuth) {
	s.t.Helper()
	tokenClient, err := s.anon.Clone()
	must.OK(s.t, err)
	tokenClient.SetToken(auth.ClientToken)
	secret, err := tokenClient.Auth().Token().RenewSelf(60)
	var e *api.ResponseError
	if !errors.As(err, &e) || e.StatusCode != http.StatusBadRequest {
		s.t.Errorf("renewal gives %+v, %v", secret, err)
	}
}
