// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/pluginbinary"
	"funlab.casa/omen/internal/shared/baoversion"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
)

// initFixture is a fleet for which omen init has nothing to do.
type initFixture struct {
	*fixture
	opts      InitOptions
	status    ServerStatus
	nodes     openbao.Nodes
	pluginDir string
	entry     openbao.CatalogEntry
	catalog   []plugin
	auth      openbao.Mounts
	config    openbao.Fields
}

func checksum(content string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(content))) }

func newInitFixture(t *testing.T) *initFixture {
	t.Helper()
	f := &initFixture{fixture: newFixture(t), pluginDir: t.TempDir()}
	f.status = ServerStatus{Initialized: true, Version: baoversion.Minimum}
	f.nodes = openbao.Nodes{{APIAddress: f.Server.URL, Active: true}}
	f.entry = openbao.CatalogEntry{Name: "tpm", Version: "v0.2.0", SHA256: checksum("old"), Command: pluginbinary.FilePrefix + "v0.2.0"}
	f.catalog = []plugin{{Type: "auth", Name: "tpm", Version: "v0.2.0"}}
	f.auth = openbao.Mounts{"tpm/": {Type: "tpm", Version: "v0.2.0", RunningVersion: "v0.2.0"}}
	audience := must.Get(attest.Audience(f.Server.URL, "", "auth/tpm"))(t)
	f.config = openbao.Fields{"builtin_roots": true, "audiences": []string{audience}}
	f.install(f.pluginDir, "v0.2.0", "old")
	f.Set("sys/auth/tpm", openbao.Mount{RunningDigest: checksum("old")})
	f.Set("auth/tpm/role/omen", openbao.Fields{"way_in": "allow-list", "ek_classes": []string{"hardware"}})
	for _, policy := range []string{"omen-operator", "omen-on-call", "omen-status"} {
		f.Set(openbao.PolicyPath(policy), baostub.Denied())
	}
	return f
}

func (f *initFixture) install(dir, version, content string) (path string) {
	path = filepath.Join(dir, pluginbinary.FilePrefix+version)
	must.OK(f.t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func (f *initFixture) plan() *plan.Plan {
	f.serve()
	f.Set("sys/seal-status", f.status)
	f.Set("sys/ha-status", openbao.Fields{"nodes": f.nodes})
	f.Set("sys/config/state/sanitized", openbao.Fields{"plugin_directory": f.pluginDir})
	f.Set("sys/auth", f.auth)
	f.Set("sys/plugins/catalog", openbao.Fields{"detailed": f.catalog})
	f.Set("auth/tpm/config", f.config)
	if f.entry.Name != "" {
		f.Set(openbao.CatalogPath+"tpm", f.entry)
	}
	p, _ := Init(f.Client, f.opts)
	return p
}

type initCase struct {
	change         func(*initFixture)
	want, unwanted string
}

type initCases map[string]initCase

// run plans omen init for each case, after the common changes and the case's own change.
func (cases initCases) run(t *testing.T, common ...func(*initFixture)) {
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			f := newInitFixture(t)
			for _, change := range common {
				change(f)
			}
			if tc.change != nil {
				tc.change(f)
			}
			baostub.CheckText(t, describePlan(f.plan()), tc.want, tc.unwanted)
		})
	}
}

func TestInitChecksServer(t *testing.T) {
	initCases{
		"complete setup":      {nil, noSteps, ""},
		"not initialized":     {func(f *initFixture) { f.status = ServerStatus{Seal: "shamir"} }, "is not initialized", ""},
		"another server":      {func(f *initFixture) { f.status = ServerStatus{} }, "not from OpenBao", "is not initialized"},
		"sealed":              {func(f *initFixture) { f.status.Sealed = true }, "is sealed", ""},
		"no plugin directory": {func(f *initFixture) { f.pluginDir = "" }, "has no plugin directory", ""},
		"another auth method": {func(f *initFixture) { f.auth["tpm/"] = openbao.Mount{Type: "userpass"} }, "a mount of type userpass", ""},
		"loopback address":    {func(f *initFixture) { clear(f.auth) }, "other hosts cannot reach", ""},
	}.run(t)
}

func TestInitTrustsOnlyRequestedTPMs(t *testing.T) {
	initCases{
		"no roots": {func(f *initFixture) { f.config["builtin_roots"] = false }, "builtin_roots=true", "virtual"},
		"roots of the operator": {func(f *initFixture) {
			f.config["builtin_roots"] = false
			f.config["hardware_roots"] = "PEM"
		}, noSteps, ""},
		"virtual roots": {func(f *initFixture) { f.opts.VirtualRoots = f.root.pem() }, "virtual_roots=", "way_in"},
		"virtual machines are admitted already": {func(f *initFixture) {
			f.opts.VirtualRoots = f.root.pem()
			f.config["virtual_roots"] = f.root.pem()
			f.Set("auth/tpm/role/omen", openbao.Fields{"way_in": "pending", "ek_classes": []string{"virtual"}})
		}, noSteps, ""},
		"no role":         {func(f *initFixture) { f.Set("auth/tpm/role/omen", nil) }, "way_in=pending", "virtual"},
		"unreadable role": {func(f *initFixture) { f.Set("auth/tpm/role/omen", baostub.Denied()) }, "permission denied", ""},
		"no audience":     {func(f *initFixture) { delete(f.config, "audiences") }, "audiences=", ""},
	}.run(t)
}

func TestInitLeavesOtherMountsUnchanged(t *testing.T) {
	initCases{
		"new mounts":           {func(f *initFixture) { f.opts.PKI = "new" }, "new_root/root/generate", ""},
		"missing intermediate": {func(f *initFixture) { delete(f.issuers, "pki_int/signer") }, "intermediate/generate", "root/generate"},
		"missing CAs":          {func(f *initFixture) { clear(f.issuers) }, "root/generate", "sys/mounts"},
		"unreadable intermediate": {func(f *initFixture) {
			delete(f.issuers, "pki_int/signer")
			f.Set("pki_int/issuer/default/json", baostub.Broken())
		}, "storage failed", ""},
		"mount of another type": {func(f *initFixture) { f.mounts["pki_int/"] = openbao.Mount{Type: "kv"} }, "a mount of type kv", ""},
		"adopted mount":         {func(f *initFixture) { f.mount("pki_int", "") }, noSteps, ""},
		"mount of the operator": {func(f *initFixture) {
			unmountAuthMethod(f)
			f.mount("pki_int", "")
		}, "pki_int already exists", ""},
		"root mount of the operator": {func(f *initFixture) {
			f.opts.PKI = "new"
			f.mount("new_root", "")
		}, "needs the mount new_root", ""},
		"CRL of omen's root": {func(f *initFixture) { f.Set("pki_root/config/crl", nil) }, "pki_root/config/crl auto_rebuild=true", ""},
		"CRL of the operator's root": {func(f *initFixture) {
			f.mount("pki_root", "")
			f.Set("pki_root/config/crl", nil)
		}, noSteps, ""},
		"issuer without a key":        {func(f *initFixture) { f.Set("pki_int/issuer/signer", openbao.Fields{"key_id": ""}) }, noSteps, ""},
		"issuer with a key":           {func(f *initFixture) { f.Set("pki_int/issuer/signer", openbao.Fields{"key_id": "k"}) }, "=truncate", ""},
		"new Keylime CA":              {func(f *initFixture) { f.opts.Keylime = true }, "pki_keylime_clients/root/generate", ""},
		"existing Keylime CA":         {func(f *initFixture) { f.store("pki_keylime_clients/a", f.newCA("Clients", nil)).Default = true }, `trust the root "Clients"`, "root/generate"},
		"Keylime's path is taken":     {func(f *initFixture) { f.mounts["pki_keylime_clients/"] = openbao.Mount{Type: "kv"} }, "a mount of type kv", ""},
		"domain for the fleet's root": {func(f *initFixture) { f.opts.Domains = []string{"a.test"} }, "applies only to a new root", ""},
		"domain for a reused root":    {func(f *initFixture) { f.opts = InitOptions{PKI: "pki", Domains: []string{"a.test"}} }, "applies only to a new root", ""},
		"mount of an interrupted run": {unmountAuthMethod, "publish the join document", "generate"},
		"empty OpenBao": {func(f *initFixture) {
			unmountAuthMethod(f)
			clear(f.mounts)
		}, "pki_root/root/generate", ""},
		"Keylime CA was deleted": {func(f *initFixture) { f.document.KeylimeClients = &joindoc.Mount{Path: "clients", Root: f.root.pem()} }, "clients/root/generate", ""},
	}.run(t)
}

func TestInitReplacesRootOnlyWithProof(t *testing.T) {
	const adopts, refuses = `hosts will trust the root "Other"`, "no longer chains"
	var other testCA
	initCases{
		"no proof":                {nil, refuses, ""},
		"named by the operator":   {func(f *initFixture) { f.opts.PKIRoot = other.pem() }, adopts, ""},
		"unrelated root is named": {func(f *initFixture) { f.opts.PKIRoot = f.newCA("Unrelated", nil).pem() }, refuses, ""},
		"intermediate is named":   {func(f *initFixture) { f.opts.PKIRoot = f.signer.pem() }, refuses, ""},
		"invalid file is named":   {func(f *initFixture) { f.opts.PKIRoot = "text" }, "read the file of --pki-root", ""},
		"named during a rotation": {func(f *initFixture) {
			f.document.PKI.Root += other.pem()
			f.opts.PKIRoot = other.pem()
		}, noSteps, ""},
		"key next to the old key":         {func(f *initFixture) { f.store("pki_root/other", other) }, adopts, ""},
		"certificate next to the old key": {func(f *initFixture) { f.storeWithoutKey("pki_root/other", other) }, refuses, ""},
		"key in another mount":            {func(f *initFixture) { f.store("other/other", other) }, refuses, ""},
		"both keys in the issuing mount":  {func(f *initFixture) { f.store("pki_int/root", f.root) }, refuses, ""},
		"unknown root":                    {func(f *initFixture) { delete(f.issuers, "pki_int/other") }, "is not a root certificate", ""},
		"parent of the intermediate is named": {func(f *initFixture) {
			parent := f.newCA("Parent", &other)
			f.useSigner(parent)
			f.opts.PKIRoot = parent.pem()
		}, refuses, ""},
		"another mount is named": {func(f *initFixture) {
			f.store("other/root", other).Default = true
			f.opts.PKI = "other"
		}, adopts, ""},
		"another mount under the same root": {func(f *initFixture) { f.opts.PKI = "pki_root" }, `trust the root "Root" of pki_root`, ""},
	}.run(t, func(f *initFixture) {
		other = f.newCA("Other", nil)
		f.store("pki_int/other", other)
		f.useSigner(other)
	})
}

func TestInitWithdrawsListenerCAsOnlyOnRequest(t *testing.T) {
	const withdraws = `no longer trust the listener CA "Spare"`
	initCases{
		"unused CA":               {func(f *initFixture) { f.document.ServerCA += f.newCA("Spare", nil, expired).pem() }, noSteps, ""},
		"listener has a new CA":   {func(f *initFixture) { f.document.ServerCA = f.newCA("Spare", nil).pem() }, "will trust the listener CA", withdraws},
		"previous CA has expired": {func(f *initFixture) { f.document.ServerCA = f.newCA("Spare", nil, expired).pem() }, withdraws, ""},
		"flag omits a CA": {func(f *initFixture) {
			f.opts.ListenerCAs = f.root.pem()
			f.document.ServerCA += f.newCA("Spare", nil).pem()
		}, withdraws, ""},
		"intermediate":     {func(f *initFixture) { f.opts.ListenerCAs = f.signer.pem() }, `will trust the listener CA "Signer"`, ""},
		"self-signed leaf": {func(f *initFixture) { f.opts.ListenerCAs = f.newCA("bao", nil, notCA).pem() }, `will trust the listener CA "bao"`, ""},
		"leaf":             {func(f *initFixture) { f.opts.ListenerCAs = f.newCA("bao", &f.root, notCA).pem() }, "is not a CA", ""},
		"expired CA":       {func(f *initFixture) { f.opts.ListenerCAs = f.newCA("Spare", nil, expired).pem() }, "has expired", ""},
		"too many CAs":     {func(f *initFixture) { f.opts.ListenerCAs = strings.Repeat(f.root.pem(), maxListenerCAs+1) }, "at most 8", ""},
		"invalid file":     {func(f *initFixture) { f.opts.ListenerCAs = "text" }, "read the file of --listener-ca", ""},
	}.run(t)
}

func TestInitRejectsShortLivedListenerFromOwnCA(t *testing.T) {
	f := newFixture(t)
	shortLived := func(c *x509.Certificate) { c.NotAfter = time.Now().Add(day) }
	for leaf, want := range map[testCA]string{
		f.newCA("short", &f.signer, shortLived): "comes from its own mount",
		f.newCA("long", &f.signer):              noSteps,
		f.newCA("external", nil, shortLived):    noSteps,
	} {
		i := &initializer{Plan: &plan.Plan{Bao: f.Client.Child()}}
		i.listenerChains = [][]*x509.Certificate{{leaf.Certificate}}
		i.defaultChains = map[string][]*x509.Certificate{"pki_int": {f.signer.Certificate}}
		i.checkListeners()
		baostub.CheckText(t, describePlan(i.Plan), want, "")
	}
}

func TestInitKeepsEditedPolicies(t *testing.T) {
	const path = "sys/policies/acl/omen-status"
	outdated := staffPolicy{rules: `path "old" { capabilities = ["read"] }`}.text()
	initCases{
		"missing":    {func(f *initFixture) { f.Set(path, nil) }, "bao write " + path, ""},
		"outdated":   {func(f *initFixture) { f.Set(path, openbao.Fields{"policy": outdated}) }, "bao write " + path, ""},
		"edited":     {func(f *initFixture) { f.Set(path, openbao.Fields{"policy": outdated + "\n# mine"}) }, noSteps, ""},
		"read fails": {func(f *initFixture) { f.Set(path, baostub.Broken()) }, "storage failed", ""},
		"read-only token": {func(f *initFixture) {
			f.Set(path, nil)
			f.Set("PUT sys/capabilities-self", openbao.Fields{"capabilities": []string{"read"}})
		}, noSteps, ""},
	}.run(t)
}
