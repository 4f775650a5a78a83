// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"strings"
	"time"

	"github.com/hashicorp/go-secure-stdlib/parseutil"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
)

// planSettings tunes a PKI mount for many short-lived certificates. OpenBao's defaults suit a few
// long-lived certificates. On a mount that omen did not create, a note says how each change affects
// the mount's other clients.
func (i *initializer) planSettings(path string) {
	var allChanges []openbao.Change
	var effects []string
	addIfNeeded := func(effect string, changes []openbao.Change, sideEffect string) {
		if len(changes) == 0 {
			return
		}
		allChanges = append(allChanges, changes...)
		effects = append(effects, effect)
		if isForeignMount(i.mounts, path) {
			i.Notef("%s: %s", path, sideEffect)
		}
	}
	addIfNeeded("never let certificates outlive the CA", i.capExpiryChanges(path),
		"any client's certificate will be cut short at the CA's expiry")
	if isForeignMount(i.mounts, path) {
		addIfNeeded("renew the CRL every five minutes", i.foreignCRLChanges(path), "any client's revocation will reach the CRL within six minutes")
	} else { // without auto_rebuild, the CRL expires after three days
		addIfNeeded("renew the CRL automatically", i.changesToEnable(path+"/config/crl", "auto_rebuild"), "")
	}
	// The tidy operation keeps certificates for three days after they expire. Until then, a
	// certificate can be revoked by its serial number.
	addIfNeeded("remove expired certificates", i.changesToEnable(path+"/config/auto-tidy", "enabled", "tidy_cert_store", "tidy_revoked_certs"),
		"the records of all clients' expired certificates will be deleted")
	addIfNeeded("show issued certificates in the audit log", i.auditKeyChanges(path),
		"the audit log will show all clients' CSRs and certificates")
	if len(allChanges) > 0 {
		i.Add("configure "+path+" for all certificates that it issues: "+strings.Join(effects, ", "), allChanges...)
	}
}

// foreignCRLChanges returns the change to the CRL of a mount that omen did not create, or nil.
//
// With auto_rebuild, OpenBao publishes a revocation only when the CRL's grace period begins. A mount that has
// other clients therefore does not get auto_rebuild. An earlier build may have turned it on, but so may the site,
// whose CRL would expire without it. So omen undoes the delay with a longer grace period, which is harmless in
// both cases. A mount that only serves the fleet gets the same settings, because nothing else renews its CRL.
func (i *initializer) foreignCRLChanges(mount string) []openbao.Change {
	const defaultGracePeriod, interval = "12h", 5 * time.Minute
	path := mount + "/config/crl"
	config := openbao.Get[struct {
		Expiry      string
		Disable     bool
		AutoRebuild bool   `json:"auto_rebuild"`
		GracePeriod string `json:"auto_rebuild_grace_period"`
		EnableDelta bool   `json:"enable_delta"`
	}](i.Bao, path)
	hasSiteSchedule := config.GracePeriod != defaultGracePeriod || config.EnableDelta
	if config.Disable || (config.AutoRebuild && hasSiteSchedule) {
		return nil
	}
	if !config.AutoRebuild && len(foreignRoutes(i.Bao, mount)) > 0 {
		return nil
	}
	expiry, err := parseutil.ParseDurationSecond(config.Expiry)
	i.Bao.WithErrorPrefix("read the expiry in " + path).Fail(err)
	gracePeriod := expiry - min(interval, expiry/2) // OpenBao requires it to be shorter than the expiry
	return []openbao.Change{openbao.Write(path, openbao.Fields{"auto_rebuild": true, "auto_rebuild_grace_period": gracePeriod.String()})}
}

// planRootCRL enables automatic rebuilding of the CRL of a root that omen has created. Otherwise
// the CRL expires after three days, and clients that check the whole chain reject every
// certificate.
func (i *initializer) planRootCRL(signer string) {
	for _, mount := range DedicatedRootMounts(signer) {
		if i.newRootMounts[signer] != mount && i.mounts[mount+"/"].Description != rootMountDescription {
			continue
		}
		if changes := i.changesToEnable(mount+"/config/crl", "auto_rebuild"); len(changes) > 0 {
			i.Add("configure "+mount+": renew the CRL automatically", changes...)
		}
	}
}

// capExpiryChanges returns the changes that cap a certificate's expiry at that of its CA. Without
// them, OpenBao rejects all renewals once the CA has less time left than the requested lifetime.
func (i *initializer) capExpiryChanges(path string) (changes []openbao.Change) {
	fields := openbao.Fields{"leaf_not_after_behavior": "truncate"}
	if i.defaultChains[path] == nil {
		return append(changes, openbao.Patch(path+"/issuer/default", fields))
	}
	for _, ca := range i.Bao.CAs(path) {
		if time.Now().After(ca.Certificate().NotAfter) { // it would return expired certificates instead of errors
			continue
		}
		if issuer := i.Bao.Read(ca.Path()); issuer["key_id"] != "" && issuer["leaf_not_after_behavior"] != "truncate" {
			changes = append(changes, openbao.Patch(ca.Path(), fields))
		}
	}
	return changes
}

// changesToEnable returns the change that turns on all the given settings, or nil if they are all on
// already.
func (i *initializer) changesToEnable(path string, settings ...string) (changes []openbao.Change) {
	current := i.Bao.Read(path)
	fields := openbao.Fields{}
	for _, name := range settings {
		fields[name] = true
		if current[name] != true {
			changes = []openbao.Change{openbao.Write(path, fields)}
		}
	}
	return changes
}

// auditKeyChanges returns the change that stops the audit log from hashing CSRs, certificates and
// serial numbers. These values are public, and they let the log show who requested which
// certificate.
func (i *initializer) auditKeyChanges(path string) []openbao.Change {
	config := i.mounts[path+"/"].Config
	requestKeys := lists.Union(config.RequestKeys, "csr", "serial_number")
	responseKeys := lists.Union(config.ResponseKeys, "certificate", "serial_number")
	if len(requestKeys) == len(config.RequestKeys) && len(responseKeys) == len(config.ResponseKeys) {
		return nil
	}
	fields := openbao.Fields{"audit_non_hmac_request_keys": requestKeys, "audit_non_hmac_response_keys": responseKeys}
	return []openbao.Change{openbao.Write("sys/mounts/"+path+"/tune", fields)}
}
