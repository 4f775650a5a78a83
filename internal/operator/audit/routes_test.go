// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/lists"
)

// The test writes one policy per path, and expects a finding for exactly the dangerous paths.
func TestAuditFindsDangerousPolicies(t *testing.T) {
	f, bao := newTestFleet(t)
	f.Enrol("web", "nginx", "web.example.test")
	dangerous := strings.Fields(`pki_int/sign-verbatim/* pki_int/sign-verbatim/web.nginx pki_int/issuer/default/sign-verbatim/*
		pki_int/issuer/+/sign-self-issued pki_int/roles/team-* pki_int/cel/sign/ci auth/tpm/host/+/replace auth/tpm/host/web/replace
		auth/tpm/inventory auth/tpm/fleet-file auth/tpm/role/* auth/+/role/omen sys/policy/* sys/policy/omen-host-web sys/policies/acl/default
		identity/entity/* identity/group/* identity/entity/id/{{identity.entity.id}} identity/entity-alias`)
	paths := append(strings.Fields(`auth/tpm/host/+/quarantine pki_int/revoke identity/lookup/* secret/* sys/policies/password/*`), dangerous...)
	for i, path := range paths {
		f.Write(fmt.Sprint("sys/policies/acl/p", i), map[string]any{"policy": `path "` + path + `" { capabilities = ["update"] }`})
	}
	findings := fmt.Sprint(Run(bao, fleet.IsLoopback).Findings)
	must.OK(t, bao.Err())
	for i, path := range paths {
		if got := strings.Contains(findings, fmt.Sprintf("the policy p%d can", i)); got != slices.Contains(dangerous, path) {
			t.Errorf("%s: has finding = %t", path, got)
		}
	}
}

// harmlessPaths lists the writable paths that do not yield the names of an enrolled host, keyed by
// the reason.
var harmlessPaths = map[string]string{
	"require the host's TPM":                        "auth/tpm/challenge auth/tpm/login auth/tpm/host/+/login-key auth/tpm/host/+/login-key/default",
	"stores a host's own report and grants nothing": "auth/tpm/host/+/report",
	"only affect Keylime attestation":               "auth/tpm/keylime auth/tpm/host/+/keylime auth/tpm/host/+/keylime-server auth/tpm/host/+/packages",
	"only affect backups and restores":              "auth/tpm/changes auth/tpm/restores",
	"only create new hosts": `auth/tpm/approval/+ auth/tpm/pending/+/approve auth/tpm/pending/+/deny auth/tpm/ticket auth/tpm/ticket/+
		auth/tpm/tombstone/+ auth/tpm/join-document auth/tpm/join-document/+ auth/tpm/fleet`,
	"only control when a host gets its own names": "auth/tpm/host/+/+ auth/tpm/host/+/signed-boot auth/tpm/host/+/require-attestation auth/tpm/baseline/+ auth/tpm/baseline/+/promote auth/tpm/tidy auth/tpm/quarantine",
	"ACME is a finding if it is enabled": `pki_int/eab/+ acme/account/+ acme/authorization/+ acme/challenge/+/+ acme/new-account acme/new-eab
		acme/new-order acme/order/+ acme/order/+/cert acme/order/+/finalize acme/orders acme/revoke-cert`,
	"create or select CAs, but sign no external key under the hosts' root": `pki_int/config/ca pki_int/config/issuers pki_int/config/keys
		pki_int/intermediate/cross-sign pki_int/intermediate/generate/+ pki_int/intermediate/set-signed pki_int/issuer/+
		pki_int/issuers/generate/intermediate/+ pki_int/issuers/generate/root/+ pki_int/issuers/import/bundle pki_int/issuers/import/cert
		pki_int/key/+ pki_int/keys/generate/exported pki_int/keys/generate/internal pki_int/keys/generate/kms pki_int/keys/import
		pki_int/root pki_int/root/generate/+ pki_int/root/replace pki_int/root/rotate/+`,
	"only affect revocation and storage": `pki_int/config/auto-tidy pki_int/config/cluster pki_int/config/crl pki_int/config/urls
		pki_int/issuer/+/resign-crls pki_int/issuer/+/revoke pki_int/issuer/+/sign-revocation-list pki_int/ocsp pki_int/revoke
		pki_int/revoke-with-key pki_int/tidy pki_int/tidy-cancel`,
	"assign no policies": `sys/policies/password/+ identity/entity/batch-delete identity/lookup/entity identity/lookup/group
		identity/mfa/login-enforcement/+ identity/mfa/method/duo/+ identity/mfa/method/okta/+ identity/mfa/method/pingid/+
		identity/mfa/method/totp/+ identity/mfa/method/totp/admin-destroy identity/mfa/method/totp/admin-generate
		identity/mfa/method/totp/generate identity/oidc/assignment/+ identity/oidc/client/+ identity/oidc/config identity/oidc/introspect
		identity/oidc/key/+ identity/oidc/key/+/rotate identity/oidc/provider/+ identity/oidc/provider/+/authorize
		identity/oidc/provider/+/token identity/oidc/provider/+/userinfo identity/oidc/role/+ identity/oidc/scope/+`,
}

// This test fails if a new version of OpenBao or the plugin adds a writable path that the audit's
// tables do not classify.
func TestAuditClassifiesAllWritablePaths(t *testing.T) {
	_, bao := newTestFleet(t)
	known := slices.Concat(
		openbao.ConcatPaths([]string{"pki_int/", "pki_int/issuer/+/"}, rolePaths...), openbao.ConcatPaths([]string{"pki_int/"}, mountSigningPaths...),
		openbao.ConcatPaths([]string{"pki_int/issuer/+/"}, issuerSigningPaths...), openbao.ConcatPaths([]string{"auth/tpm/host/+"}, hostPaths...),
		openbao.ConcatPaths([]string{"auth/tpm/"}, authMethodPaths...), systemPaths)
	for i, path := range known {
		known[i] = regexp.MustCompile(`/$`).ReplaceAllString(path, "/+")
	}
	for _, paths := range harmlessPaths {
		known = append(known, strings.Fields(paths)...)
	}
	var writable []string
	relevant := regexp.MustCompile(`^/(pki_int/|auth/tpm/|identity/|sys/polic)`)
	parameter := regexp.MustCompile(`\{.*?\}`)
	acme := regexp.MustCompile(`.*/acme/`)
	for path, verbs := range openbao.Get[struct{ Paths map[string]openbao.Fields }](bao, "sys/internal/specs/openapi").Paths {
		if relevant.MatchString(path) && (verbs["post"] != nil || verbs["patch"] != nil || verbs["delete"] != nil) {
			writable = append(writable, acme.ReplaceAllString(parameter.ReplaceAllString(path[1:], "+"), "acme/"))
		}
	}
	must.OK(t, bao.Err())
	if !lists.SameSet(known, writable) {
		t.Errorf("in no table: %q\nnot in OpenBao: %q", lists.Subtract(writable, known...), lists.Subtract(known, writable...))
	}
}
