// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
)

// planSettings prepares a mount for many short-lived certificates. OpenBao's defaults are for a
// few that live long.
func (i *initializer) planSettings(path string) {
	var all []openbao.Change
	var words []string
	need := func(does string, changes []openbao.Change) {
		if len(changes) > 0 {
			all, words = append(all, changes...), append(words, does)
		}
	}
	need("certificates never outlive the CA", i.truncate(path))
	// Otherwise the list expires after three days.
	need("the revocation list is renewed", i.enable(path+"/config/crl", "auto_rebuild"))
	// They stay for three days after their end. Until then the serial number is enough to revoke one.
	need("expired certificates are removed", i.enable(path+"/config/auto-tidy", "enabled", "tidy_cert_store", "tidy_revoked_certs"))
	need("the audit log shows issued certificates", i.reveal(path))
	if len(all) > 0 {
		i.add("in "+path+", for all certificates that it issues: "+strings.Join(words, ", "), all...)
	}
}

// planRootCRL makes OpenBao renew the CRL of a root that omen has created. Otherwise the CRL expires
// after three days, and clients that check the whole chain reject every certificate.
func (i *initializer) planRootCRL(signer string) {
	for _, mount := range DedicatedRootMounts(signer) {
		if i.roots[signer] != mount && i.mounts[mount+"/"].Description != rootMark {
			continue
		}
		if changes := i.enable(mount+"/config/crl", "auto_rebuild"); len(changes) > 0 {
			i.add("in "+mount+": the revocation list is renewed", changes...)
		}
	}
}

// truncate lets certificates end with their CA. Otherwise all renewals are refused once the CA
// has less time left than a certificate lives.
func (i *initializer) truncate(path string) (changes []openbao.Change) {
	wanted := openbao.Fields{"leaf_not_after_behavior": "truncate"}
	if i.cas[path] == nil {
		return append(changes, openbao.Patch(path+"/issuer/default", wanted))
	}
	for id := range i.bao.Issuers(path) {
		if issuer := i.bao.Read(path + "/issuer/" + id); issuer["key_id"] != "" && issuer["leaf_not_after_behavior"] != "truncate" {
			changes = append(changes, openbao.Patch(path+"/issuer/"+id, wanted))
		}
	}
	return changes
}

// enable turns all these settings on, if one of them is off.
func (i *initializer) enable(path string, settings ...string) (changes []openbao.Change) {
	current, wanted := i.bao.Read(path), openbao.Fields{}
	for _, name := range settings {
		if wanted[name] = true; current[name] != true {
			changes = []openbao.Change{openbao.Write(path, wanted)}
		}
	}
	return changes
}

// reveal lets the audit log show who had what signed. Certificates and serial numbers are public.
func (i *initializer) reveal(path string) []openbao.Change {
	shown := i.mounts[path+"/"].Config
	requests, answers := fleet.Union(shown.Requests, "csr", "serial_number"), fleet.Union(shown.Answers, "certificate", "serial_number")
	if len(requests) == len(shown.Requests) && len(answers) == len(shown.Answers) {
		return nil
	}
	fields := openbao.Fields{"audit_non_hmac_request_keys": requests, "audit_non_hmac_response_keys": answers}
	return []openbao.Change{openbao.Write("sys/mounts/"+path+"/tune", fields)}
}
