// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/util/lists"
)

// A name for which a server presents another certificate may simply have no site yet. It is a fault only if
// the server has presented this set's certificate for that name before.

// verifiedNamesFile is the name of the file in the store that holds a verifiedNamesRecord.
const verifiedNamesFile = "verified-names"

type verifiedNamesRecord struct {
	Version int      `json:"version"`
	Names   []string `json:"names"` // as requested, so a wildcard has its invented name
}

func (r *verifiedNamesRecord) Check() error {
	if r.Version != 1 {
		return errors.New("the record of verified names has an unsupported version")
	}
	return nil
}

// readVerifiedNames treats an unusable record as empty, because the next probe writes it again.
func readVerifiedNames(hs *hostState) []string {
	rec := new(verifiedNamesRecord)
	if record.Read(hs.store.Dir, verifiedNamesFile, rec) != nil {
		return nil
	}
	return rec.Names
}

// recordVerifiedNames adds the names for which svc presents its certificate from snap, and drops the names
// that the certificate has lost.
func recordVerifiedNames(ctx context.Context, hs *hostState, snap snapshot, svc *managedService) {
	leaf := snap.leaf(svc.certName)
	if !svc.isGeneral() || svc.address == "" || leaf == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	before := readVerifiedNames(hs)
	after := lists.Filter(requestableNames(leaf), func(name string) bool {
		if slices.Contains(before, name) {
			return true
		}
		presented, err := presentedFor(ctx, svc.address, name)
		return err == nil && leaf.Equal(presented)
	})
	if slices.Equal(before, after) {
		return
	}
	if err := record.Write(hs.store.Dir, verifiedNamesFile, &verifiedNamesRecord{Version: 1, Names: after}); err != nil {
		hs.config.Log.Warn("cannot record the names that a service was verified with", "error", err)
	}
}

func (c *change) recordVerifiedNames(ctx context.Context, hs *hostState) {
	for _, svc := range c.restarted {
		if !isUnverified(c.unverified, svc.certName) {
			recordVerifiedNames(ctx, hs, c.next, svc)
		}
	}
}

// checkVerifiedNames returns an error if a name that was verified no longer gets a valid certificate from the
// set's CAs. Another valid certificate is accepted, because the name may be moving to that certificate.
func checkVerifiedNames(ctx context.Context, hs *hostState, svc *managedService) error {
	target := svc.probeTarget(hs.current)
	if target.Leaf == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	verified := readVerifiedNames(hs)
	names := realNames(target.Leaf)
	hasRealName := len(names) > 0
	hint := ""
	if !hasRealName {
		names = requestableNames(target.Leaf)
		hint = ". If the service has a new default site, also list the real name of one site for this certificate"
	}
	for _, name := range names {
		if !slices.Contains(verified, name) {
			continue
		}
		presented, err := presentedFor(ctx, svc.address, name)
		// A healthy server may refuse the name that was invented for a wildcard.
		if hasRealName && isRefusal(err) {
			// The cause is left out, because its port numbers would change the alarm at each probe.
			return fmt.Errorf("%s used to present the installed certificate for %s, but now refuses the handshake", svc.address, name)
		}
		if err == nil && !isValidFor(presented, name, target) {
			return fmt.Errorf("%s used to present the installed certificate for %s, but now presents another certificate%s", svc.address, name, hint)
		}
	}
	return nil
}

func isValidFor(leaf *x509.Certificate, name string, target probe.Target) bool {
	return leaf.VerifyHostname(name) == nil && time.Now().Before(leaf.NotAfter) && isIssuedBy(leaf, target.Bundle)
}
