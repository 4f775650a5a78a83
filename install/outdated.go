// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
)

// checkOutdated probes the port of a service that was not verified. What the port presents outranks
// the state of the unit: a process that runs outside its unit keeps its certificate until that expires.
// It returns the doubt unchanged unless the port presents a previous certificate of this host.
func checkOutdated(ctx context.Context, f *found, c *change, p *program, d Doubt) Doubt {
	installed := c.next.leaf(p.certificate)
	if p.address == "" || !c.next.issued(p.certificate) || installed == nil {
		return d
	}
	if stoppedMeanwhile(ctx, p) || service.AwaitsConnection(ctx, p.controller) {
		return d // it may still be shutting down, or the probe would start it
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	leaf, err := probe.Presented(ctx, p.address, installed)
	if err != nil || leaf == nil || leaf.Equal(installed) || !isPrevious(f, c.next, installed, leaf) {
		return d
	}
	d.Outdated = true
	presents := fmt.Sprintf("%s still presents a previous certificate of this host, which is valid until %s", p.address, leaf.NotAfter.UTC().Format(time.RFC3339))
	if !p.before.stopped() {
		d.Reason = presents + ": " + d.Reason
		return d
	}
	process := service.DescribeListener(probe.Port(p.address))
	d.Reason = fmt.Sprintf("%s: %s is not running, and %s serves outside of it", presents, p.controller.Name(), process)
	d.Remedy = fmt.Sprintf("stop %s and start %s; or name the unit that runs it with unit in [certificate.service]", process, p.controller.Name())
	return d
}

// isPrevious reports whether omen-agent has installed leaf earlier. Only the last generations are
// stored, so an older certificate is recognized by its subject and its issuer.
func isPrevious(f *found, next snapshot, installed, leaf *x509.Certificate) bool {
	if f.current.ours && f.current.contains(leaf) || f.proven.ours && f.proven.contains(leaf) {
		return true
	}
	if !f.current.ours && !f.current.contains(leaf) {
		return false // before the first installation, the service is configured with other files
	}
	authorities, err := keypair.ParseCertificates(slices.Concat(next.bundle(), f.current.bundle()))
	signed := func(ca *x509.Certificate) bool { return leaf.CheckSignatureFrom(ca) == nil }
	return err == nil && leaf.Subject.CommonName == installed.Subject.CommonName && slices.ContainsFunc(authorities, signed)
}
