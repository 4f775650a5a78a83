// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"funlab.casa/omen/install/record"
)

// An Order is one set to install.
type Order struct {
	*Installer
	Items []Item
	Back  bool // return to the previous generation: Items need neither chain nor key
}

// A Stage is how far a delivery is.
type Stage string

// The stages. Switched is reported once, after the last set is in place and before any restart.
const (
	Installing Stage = "install"
	Switched   Stage = "switched"
	Restarting Stage = "reload"
	Probing    Stage = "probe"
)

// A Delivery is what became of an order.
type Delivery struct {
	Generation   int      // in use now; -1 for none
	From         int      // in use before
	Services     []string // that were restarted or reloaded, by profile
	Certificates []Certificate
	Doubts       []Doubt // installed, but not seen served
	Stage        Stage   // at which it ended with Err
	Err          error
	RolledBack   bool       // the previous set is in place and served
	Reloading    *Reloading // a reload command still runs, maybe of the rollback: see [Installer.Resume]
}

// Deliver installs sets, makes their services load the new certificates, and asks what each
// serves. A set that is no longer served is rolled back; the others stay and do not wait for it.
// An error means that the lock was not taken, and nothing was begun.
func Deliver(ctx context.Context, orders []Order, tell func(Stage)) (all []*Delivery, err error) {
	return deliverInTurn(ctx, orders, tell, longWait)
}

func deliverInTurn(ctx context.Context, orders []Order, tell func(Stage), wait time.Duration) (all []*Delivery, err error) {
	if len(orders) == 0 {
		return nil, nil
	}
	lock, err := orders[0].Lock()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	tell(Installing)
	t := &turn{wait: wait, sets: map[string]int{}}
	var quick, slow []func() // a set that needs no restart is proven first
	for _, o := range orders {
		f := newFound(o.Installer)
		defer f.close()
		c, err := begin(ctx, f, o, t)
		d := &Delivery{Generation: record.None, From: record.None, Stage: Installing, Err: f.site.explainDisk(err)}
		if all = append(all, d); err != nil {
			continue
		}
		d.From = f.current.number
		t.count(c.restart)
		if finish := func() { d.finish(ctx, f, c, tell) }; len(c.restart) == 0 {
			quick = append(quick, finish)
		} else {
			slow = append(slow, finish)
		}
	}
	if len(quick)+len(slow) > 0 {
		tell(Switched)
	}
	t.run(append(quick, slow...))
	return all, nil
}

// begin puts one set in place. Services go on with what they have loaded.
func begin(ctx context.Context, f *found, o Order, t *turn) (*change, error) {
	if err := f.survey(ctx, o.Items); err != nil {
		return nil, err
	}
	c, err := plan(ctx, f, o.Back, t)
	if err != nil {
		return nil, err
	}
	return c, c.apply(ctx, f)
}

// finish makes the services load a set that is in place, then commits it or rolls it back.
func (d *Delivery) finish(ctx context.Context, f *found, c *change, tell func(Stage)) {
	tell(Restarting)
	expectReload(f, c)
	if d.Stage, d.Err = Restarting, c.restartAll(ctx, f); d.Err == nil {
		tell(Probing)
		d.Stage, d.Err = Probing, prove(ctx, f, c)
	}
	d.Generation = c.next.number
	d.Services = profilesOf(slices.DeleteFunc(slices.Clone(c.touched), func(p *program) bool { return p.action == ActNone }))
	switch {
	case d.Err == nil:
		d.Stage, d.Err = Installing, c.commit(f)
	case isUnfinished(d.Err):
		d.Err = d.postpone(f, c, d.Err)
	default:
		err := c.rollBack(ctx, f)
		d.RolledBack = err == nil
		err = d.postpone(f, c, err)
		d.Err = errors.Join(d.Err, err)
	}
	if d.Doubts = c.doubts; d.Err == nil {
		d.Certificates = c.next.certificates(f.site.Log)
	}
	closeErr := c.close(f)
	d.Err = errors.Join(d.Err, closeErr)
}

// longWait is how long a service may take before the services of other sets go on.
const longWait = 15 * time.Second

// A turn lets the sets of a delivery restart their services one by one.
type turn struct {
	mutex sync.Mutex
	wait  time.Duration  // before the turn is lent
	sets  map[string]int // how many sets each service reads
}

func (t *turn) count(restart []*program) {
	for _, p := range restart {
		t.sets[p.id()]++
	}
}

// run starts each job when the turn is free, and waits for all of them.
func (t *turn) run(jobs []func()) {
	var group sync.WaitGroup
	for _, job := range jobs {
		t.mutex.Lock()
		group.Go(func() {
			defer t.mutex.Unlock()
			job()
		})
	}
	group.Wait()
}

// lend passes the turn to another set if a service takes long; reclaim waits to get it back.
// A service that reads several sets keeps the turn, so that only one of them restarts it at a time.
func (t *turn) lend(p *program) (reclaim func()) {
	if t == nil || t.sets[p.id()] > 1 {
		return func() {}
	}
	timer := time.AfterFunc(t.wait, t.mutex.Unlock)
	return func() {
		if !timer.Stop() {
			t.mutex.Lock()
		}
	}
}
