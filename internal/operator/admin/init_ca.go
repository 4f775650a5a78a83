// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/termsafe"
)

// These descriptions mark the mounts that omen has created, also after an interruption.
const (
	rootMark    = "Root CA of the hosts' certificates (omen)"
	signerMark  = "Signs the hosts' certificates (omen)"
	clientsMark = "Signs the certificates of Keylime's clients (omen)"
)

// Lifetimes of CAs.
const tenYears, fiveYears = "87600h", "43800h"

// readCAs collects the CAs that may be above ours, in the order in which they count: the named
// root, each mount's default, the roots of the join document, and all other issuers.
func (i *initializer) readCAs() {
	i.mounts = openbao.Get[openbao.Mounts](i.bao, "sys/mounts")
	i.known = i.namedRoots()
	others, _ := pemutil.Certificates([]byte(i.current.PKI.Root + cmp.Or(i.current.KeylimeClients, new(joindoc.Mount)).Root))
	for _, path := range i.mounts.Of("pki") {
		if chain := i.bao.Chain(path, "default"); chain != nil {
			i.cas[path], i.known = chain, append(i.known, chain...)
		}
		try := i.bao.Try() // the mount may be none of ours
		for id := range try.Issuers(path) {
			others = append(others, try.Chain(path, id)...)
		}
	}
	i.known = append(i.known, others...)
}

// planPKI decides which mount signs the certificates of hosts, and creates its CA if it has none.
func (i *initializer) planPKI() {
	named := cmp.Or(i.setup.PKI, i.current.PKI.Path)
	path := cmp.Or(named, "pki_int")
	switch mount, exists := i.mounts[path+"/"]; {
	case exists && mount.Type != "pki":
		i.bao.Failf("name a PKI mount: --pki MOUNT", "%s is a mount of type %s", path, mount.Type)
	case exists && mount.Description != signerMark && named == "":
		i.bao.Failf("use "+termsafe.Command("--pki", path)+" to issue certificates for hosts with it, or --pki NAME for a new one",
			"PKI mount %s already exists and was not created by omen", path)
	case i.cas[path] == nil:
		i.createSigner(path)
	}
	i.wanted.PKI = i.mountOf(path, &i.current.PKI)
	if roots := i.wanted.PKI.Roots(); len(roots) > 0 {
		i.checkLimits(roots[len(roots)-1])
	}
	i.noteUnlimited(i.wanted.PKI)
	i.noteEnd(i.cas[path])
	i.planSettings(path)
	i.planRootCRL(path)
}

// noteEnd names the first CA of a chain that expires within half a year. A root that was made with
// the defaults of a mount lives for 32 days.
func (i *initializer) noteEnd(chain []*x509.Certificate) {
	if at := slices.IndexFunc(chain, func(ca *x509.Certificate) bool { return time.Until(ca.NotAfter) < 180*day }); at >= 0 {
		i.note("%q expires on %s. Replace it in time: omen ca replace", nameOf(chain[at]), chain[at].NotAfter.Local().Format(time.DateOnly))
	}
}

// planKeylime gives Keylime's clients a CA of their own: each of its certificates administers Keylime.
func (i *initializer) planKeylime() {
	path := cmp.Or(i.current.KeylimeClients, &joindoc.Mount{Path: "pki_keylime_clients"}).Path
	switch mount, exists := i.mounts[path+"/"]; {
	case !exists && !i.setup.Keylime && i.current.KeylimeClients == nil:
		return
	case exists && mount.Type != "pki":
		i.bao.Failf("", "%s, needed for the CA of Keylime's clients, is a mount of type %s", path, mount.Type)
	case i.cas[path] == nil:
		i.roots[path] = path
		i.createRoot(path, "Keylime Clients CA", clientsMark, openbao.Fields{"key_bits": 256, "max_path_length": 0})
	}
	i.wanted.KeylimeClients = new(i.mountOf(path, i.current.KeylimeClients))
	i.planSettings(path)
}

// checkLimits refuses --domain for a root that exists with other limits. Limits cannot be changed.
func (i *initializer) checkLimits(root *x509.Certificate) {
	wanted, has := limitsFor(i.setup.Domains, root), root.PermittedDNSDomains
	if len(wanted) == 0 || fleet.SameSet(wanted, has) {
		return
	}
	hint := widerHint(i.setup.Domains)
	if len(outside(wanted, has)) == 0 && i.current.PKI.Path == i.wanted.PKI.Path && i.current.PKI.Path != "" {
		hint = "replace it by one with these limits: " + withDomains(i.setup.Domains, "omen", "ca", "replace")
	}
	i.bao.Failf(hint, "the root %q exists already and is for %s: --domain only applies to a new root", root.Subject.CommonName, describeLimits(has))
}

// rootMountOf returns where omen init puts the root of a mount.
func rootMountOf(mount string) string { return strings.TrimSuffix(mount, "_int") + "_root" }

// createSigner creates a root, and below it the CA that signs.
func (i *initializer) createSigner(path string) {
	root, name := rootMountOf(path), i.setup.CAName+" Intermediate CA"
	if mount, exists := i.mounts[root+"/"]; exists && mount.Description != rootMark {
		i.bao.Failf("choose another name: --pki NAME; or use an existing mount: --pki MOUNT",
			"the root CA for %s needs the mount %s, which already exists and was not created by omen", path, root)
	}
	limits := limitsFor(i.setup.Domains, new(x509.Certificate))
	if i.roots[path] = root; i.cas[root] == nil {
		i.createRoot(root, "Root CA", rootMark, limited(limits, openbao.Fields{"key_bits": 384}))
	} else { // an earlier run was interrupted
		i.checkLimits(i.cas[root][0])
		limits = i.cas[root][0].PermittedDNSDomains
	}
	request := openbao.Write(path+"/intermediate/generate/internal", openbao.Fields{"common_name": name, "key_type": "ec", "key_bits": 256})
	sign := openbao.Write(root+"/root/sign-intermediate", limited(limits, openbao.Fields{"common_name": name, "ttl": fiveYears, "max_path_length": 0}))
	step := i.add(fmt.Sprintf("create the CA that issues certificates for hosts: %q, in %s", name, path), i.mountPKI(path, signerMark, fiveYears)...)
	step.script = []string{
		capture("csr", request.String()),
		capture("certificate", sign.String()+` csr="$csr"`),
		termsafe.Command("bao", "write", path+"/intermediate/set-signed") + ` certificate="$certificate"`,
	}
	step.then = func(bao *openbao.Client) error {
		sign.Data["csr"] = bao.Make(request)["csr"]
		bao.Make(openbao.Write(path+"/intermediate/set-signed", openbao.Fields{"certificate": bao.Make(sign)["certificate"]}))
		return bao.Err()
	}
}

// capture has a shell keep one field of the answer to a bao command, in a variable of the same name.
func capture(field, command string) string { return field + "=$(" + onlyField(field, command) + ")" }

// onlyField has a bao command print one field as it is, whatever BAO_FORMAT says.
func onlyField(field, command string) string {
	verb, rest, _ := strings.Cut(strings.TrimPrefix(command, "bao "), " ")
	return "bao " + verb + " -format=table -field=" + field + " " + rest
}

func (i *initializer) createRoot(path, name, mark string, fields openbao.Fields) {
	name = i.setup.CAName + " " + name
	maps.Copy(fields, openbao.Fields{"common_name": name, "key_type": "ec", "ttl": tenYears, usagesField: tlsUsages()})
	generate := openbao.Write(path+"/root/generate/internal", fields)
	words := fmt.Sprintf("create a CA: %q, in %s", name, path)
	if limits, has := fields[limitsField].([]string); has {
		words += ", for " + describeLimits(limits)
		i.Notes = append(i.Notes, domainCaveats(limits)...)
	}
	i.add(words, append(i.mountPKI(path, mark, tenYears), generate)...)
}

// mountPKI returns the change that creates a mount, unless it exists.
func (i *initializer) mountPKI(path, mark, longest string) []openbao.Change {
	if _, exists := i.mounts[path+"/"]; exists {
		return nil
	}
	return []openbao.Change{newPKIMount(path, mark, longest)}
}

func newPKIMount(path, mark, maxTTL string) openbao.Change {
	fields := openbao.Fields{"type": "pki", "description": mark, "config": openbao.Fields{"max_lease_ttl": maxTTL}}
	return openbao.Write("sys/mounts/"+path, fields)
}

func encode(certificates ...*x509.Certificate) (text string) {
	for _, c := range certificates {
		text += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}))
	}
	return text
}
