// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"maps"
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/issuer"
)

// deploy installs the sets that change, and has their services load and present them. A set that
// fails is rolled back alone.
func (r *renewal) deploy(ctx context.Context) (*Outcome, error) {
	if len(r.orders) == 0 { // no reply has shown a chain
		if err := r.followRotation(ctx, trust.Chains{}); err != nil {
			return nil, err
		}
	}
	sets := slices.DeleteFunc(slices.Clone(r.sets), func(s set) bool { return len(r.changesIn(s)) == 0 })
	var orders []install.Order
	for _, s := range sets {
		items, err := r.filled(s)
		if err != nil {
			return nil, err
		}
		orders = append(orders, install.Order{Installer: s.install, Items: items})
	}
	outcome := &Outcome{InUse: InUse{Generation: -1}, Spent: r.watch.spent, TPMCommands: r.watch.commands}
	deliveries, err := install.Deliver(ctx, orders, r.progress)
	err = step.Wrap(StepInstall, "", err)
	for i, d := range deliveries {
		if !r.agent.Lasting {
			d = sets[i].finish(ctx, d, r.progress)
		}
		err = joinFailures(err, r.delivered(sets[i], d, outcome))
	}
	if err != nil {
		if len(r.done) > 0 {
			r.agent.log.Warn("some sets are renewed, others are not", "not renewed", slices.Sorted(maps.Keys(r.agent.history.leftOut)))
		}
		return nil, err
	}
	if outcome.Generation < 0 { // the first set did not change
		outcome.Generation = set{install: r.sets[0].install}.read().Generation // without items, nothing is judged
	}
	return outcome, nil
}

// changesIn returns the certificates of a set that are ordered, and its roots, which need no order.
func (r *renewal) changesIn(s set) (names []string) {
	for _, c := range s.certs {
		if c.Usage() == config.Root || r.orderOf(c.Name) != nil {
			names = append(names, c.Name)
		}
	}
	return names
}

// filled returns the items of a set with what was issued. An item without bytes is carried over.
func (r *renewal) filled(s set) ([]install.Item, error) {
	items := slices.Clone(s.items)
	for i := range items {
		if o := r.orderOf(items[i].Name); o != nil {
			key, err := o.key.PEM()
			if err != nil {
				return nil, step.Wrap(StepKey, o.cert.Name, err)
			}
			items[i].Chain, items[i].Key, items[i].CA, items[i].Sealed = r.agent.chainOf(o), key.Reveal(), o.issued.CAPEM, o.sealed
			items[i].Judged = o.issued.Vouches
		}
	}
	return items, nil
}

// chainOf returns the chain that a service presents: see crossLasts.
func (a *Agent) chainOf(o *order) []byte {
	pushedTo := o.cert.Profile == keylime.Verifier || o.cert.Profile == keylime.Registrar
	if pushedTo {
		if cross := a.trust.CrossCertificate(o.cert.Anchor, o.issued, a.now()); cross != nil {
			return slices.Concat(o.issued.ChainPEM, issuer.EncodeCertificates([]*x509.Certificate{cross}))
		}
	}
	return o.issued.ChainPEM
}

func (r *renewal) progress(stage install.Stage) {
	if stage == install.Switched {
		r.agent.switched()
	} else {
		r.watch.begin(Step(stage))
	}
}

// delivered notes what became of a set.
func (r *renewal) delivered(s set, d *install.Delivery, o *Outcome) error {
	if d.Err != nil {
		r.agent.leaveOut(s.names()...)
		return s.failure(d)
	}
	for _, name := range r.changesIn(s) {
		delete(r.agent.history.leftOut, name)
		r.done = append(r.done, name)
	}
	o.uses(s.name, d.Generation, s.name == r.sets[0].name)
	o.Restarted = append(o.Restarted, s.services(d.Services)...)
	o.Certificates, o.Doubts = append(o.Certificates, d.Certificates...), append(o.Doubts, d.Doubts...)
	return nil
}

// failure returns the error of a set that was not installed, or not served.
func (s set) failure(d *install.Delivery) error {
	err := &StepError{Step: Step(d.Stage), Err: s.explainProfile(d.Err), RolledBack: d.RolledBack}
	if !s.ofKeylime() {
		err.Certificate = s.name
	}
	return err
}

// joinFailures puts a set that was not served first. errors.As finds it then, which starts the cooldown.
func joinFailures(earlier, next error) error {
	if NotServed(next) && !NotServed(earlier) {
		return errors.Join(next, earlier)
	}
	return errors.Join(earlier, next)
}

// finish waits for the reload command of a delivery, and until this process or the agent's service
// has finished the installation.
func (s set) finish(ctx context.Context, d *install.Delivery, tell func(install.Stage)) *install.Delivery {
	for d.Reloading != nil {
		err := s.install.AwaitReload(ctx, s.items)
		var next *install.Delivery
		if err == nil {
			next, err = s.install.Resume(ctx, s.items, tell)
		}
		switch {
		case errors.Is(err, install.ErrBusy) && ctx.Err() == nil:
			time.Sleep(time.Second) // another process may be finishing it
			continue
		case err != nil:
			err = errhint.Errorf("it goes on; when it has ended, omen-agent.service checks the service, or omen-agent renew", "%w", err)
			d.Err = errors.Join(d.Err, err)
			return d
		case next == nil:
			return s.finishedElsewhere(d)
		case next.RolledBack:
			next.Err = cmp.Or(next.Err, d.Err) // why it was rolled back
		}
		d = next
	}
	return d
}

// finishedElsewhere reads how another process has finished a delivery.
func (s set) finishedElsewhere(d *install.Delivery) *install.Delivery {
	now := s.read()
	d.Reloading, d.Certificates, d.Doubts = nil, now.Certificates, now.Doubts
	if now.Err != nil || d.Err != nil || now.Generation != d.Generation {
		d.RolledBack = now.Err == nil
		if d.Err == nil {
			d.Err = errhint.Errorf("omen-agent status", "omen-agent.service has rolled it back")
		}
	}
	return d
}
