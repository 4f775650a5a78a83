// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/issuer"
)

// A signing is a request with its reply, which is not judged yet.
type signing struct {
	order   *order
	request issuer.Request
	reply   issuer.Reply
}

// sign has the key of each order signed, and judges the replies by the roots that they leave pinned.
func (r *renewal) sign(ctx context.Context) error {
	var all []*signing
	err := each(r.orders, func(o *order) error {
		s, err := r.signOne(ctx, o)
		if o.cert.NamesFromRole() && bao.NotAllowed(err) { // the role may have lost a name a moment ago
			s, err = r.signOne(ctx, o)
		}
		if err == nil {
			all = append(all, s)
		} else if Unnamed(err) { // the others go on
			o.unnamed, err = err, nil
		}
		return err
	})
	if len(all) == 0 {
		return err
	}
	r.watch.begin(StepCheck)
	if err := r.followRotation(ctx, chainsOf(all)); err != nil {
		return err
	}
	return cmp.Or(each(all, r.judge), err) // the first certificate's error comes first
}

// chainsOf returns what the replies show of their mounts. Two PKI roles may have different issuers.
func chainsOf(all []*signing) trust.Chains {
	seen := trust.Chains{}
	for _, s := range all {
		cas, _ := s.reply.Authorities() // judge says what is wrong with it
		for _, ca := range cas {
			if mount := s.order.cert.Path; !slices.ContainsFunc(seen[mount], ca.Equal) {
				seen[mount] = append(seen[mount], ca)
			}
		}
	}
	return seen
}

func (r *renewal) judge(s *signing) (err error) {
	a, o := r.agent, s.order
	o.issued, err = issuer.Judge(s.reply, s.request, o.key.SPKI(), a.Roots(o.cert.Anchor), a.now())
	if err != nil && config.IsFromJoin(o.cert.Anchor) {
		err = FleetRootsError{err}
	}
	return step.Wrap(StepCheck, o.cert.Name, err)
}

// FleetRootsError marks a reply that failed verification against roots from the join document.
type FleetRootsError struct{ error }

// Unwrap returns the cause.
func (e FleetRootsError) Unwrap() error { return e.error }

var usages = map[string]issuer.Usage{config.Server: issuer.ServerAuth, config.Client: issuer.ClientAuth, config.Both: issuer.BothAuth}

func (r *renewal) signOne(ctx context.Context, o *order) (*signing, error) {
	r.watch.begin(StepSign)
	c, err := r.resolve(ctx, o.cert)
	if err != nil {
		return nil, step.Wrap(StepSign, c.Name, err)
	}
	r.watch.begin(StepKey)
	request := issuer.Request{Name: c.Name, CommonName: c.CommonName, DNS: c.DNS, IP: c.IP, URI: c.URI, Usage: usages[c.Usage()], TTL: c.TTL.Duration}
	csr, err := o.key.CSR(request)
	if err != nil {
		return nil, step.Wrap(StepKey, c.Name, err)
	}
	r.watch.begin(StepSign)
	signed, err := r.submit(ctx, c, csr, &request)
	if err != nil {
		return nil, step.Wrap(StepSign, c.Name, err)
	}
	return &signing{o, request, issuer.Reply{Certificate: signed.Certificate, IssuingCA: signed.IssuingCA, CAChain: signed.CAChain}}, nil
}

// dropUnnamed leaves out the orders without names, and returns their errors. If such a certificate
// cannot be carried over either, its whole set is left out.
func (r *renewal) dropUnnamed(ctx context.Context) (err error) {
	stuck := map[string]bool{}
	for _, o := range r.orders {
		if o.unnamed != nil {
			r.agent.log.Warn("a certificate is not renewed", "certificate", o.cert.Name, "cause", o.unnamed)
			err = errors.Join(err, o.unnamed)
			damaged, failed := o.set.install.Spoiled(ctx, []install.Item{o.set.item(o.cert.Name)})
			stuck[o.set.name] = stuck[o.set.name] || failed != nil || len(damaged) > 0
		}
	}
	r.orders = slices.DeleteFunc(r.orders, func(o *order) bool {
		drop := o.unnamed != nil || stuck[o.set.name]
		if drop {
			r.agent.leaveOut(o.cert.Name)
		}
		return drop
	})
	return err
}

// publishedTimeout is how long a renewal waits for CA chains, and for revocation lists.
const publishedTimeout = 5 * time.Second

// describe adds to an outcome what was issued, and by which CAs.
func (r *renewal) describe(ctx context.Context, o *Outcome, issued time.Time) {
	o.Host, o.EntityPolicies, o.RenewBy = r.session.Host, r.session.Entity, renewBy(issued, r.session.RenewAfter, r.orders)
	for _, one := range r.orders {
		name := one.cert.Name
		o.Renewed = append(o.Renewed, name)
		if one.why != "" {
			put(&o.Auto, name, one.why)
		}
		for _, ca := range one.issued.Authorities {
			put(&o.Authorities, name, append(o.Authorities[name], trust.AuthorityOf(ca)))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, publishedTimeout)
	defer cancel()
	for _, mount := range r.agent.config.Mounts() {
		if end, err := r.agent.bao.CRLEnds(ctx, mount); err == nil && end.Before(issued) {
			put(&o.OldCRLs, mount, end)
		}
	}
}

// renewBy turns the server's wish into a time, zero if it has none. Each renewal restarts services, so
// it waits at least a tenth of the shortest lifetime.
func renewBy(now time.Time, after time.Duration, orders []*order) time.Time {
	if after == 0 {
		return time.Time{}
	}
	shortest := time.Duration(math.MaxInt64)
	for _, o := range orders {
		shortest = min(shortest, o.issued.Leaf.NotAfter.Sub(o.issued.Leaf.NotBefore))
	}
	return now.Add(max(after, shortest/10, time.Minute))
}
