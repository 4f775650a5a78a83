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
func Deliver(ctx context.Context, orders []Order, progress func(Stage)) (deliveries []*Delivery, err error) {
	return deliverOrders(ctx, orders, progress, defaultYieldAfter)
}

func deliverOrders(ctx context.Context, orders []Order, progress func(Stage), yieldAfter time.Duration) (deliveries []*Delivery, err error) {
	if len(orders) == 0 {
		return nil, nil
	}
	lock, err := orders[0].Lock()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	progress(Installing)
	scheduler := &restartScheduler{yieldAfter: yieldAfter, setsPerService: map[string]int{}}
	var withoutRestart, withRestart []func() // a set that needs no restart is proven first
	for _, order := range orders {
		hs := newHostState(order.Installer)
		defer hs.close()
		c, err := beginChange(ctx, hs, order, scheduler)
		d := &Delivery{Generation: record.None, From: record.None, Stage: Installing, Err: hs.config.addDiskHint(err)}
		if deliveries = append(deliveries, d); err != nil {
			continue
		}
		d.From = hs.current.number
		scheduler.register(c.toRestart)
		if finish := func() { d.finish(ctx, hs, c, progress) }; len(c.toRestart) == 0 {
			withoutRestart = append(withoutRestart, finish)
		} else {
			withRestart = append(withRestart, finish)
		}
	}
	if len(withoutRestart)+len(withRestart) > 0 {
		progress(Switched)
	}
	scheduler.run(append(withoutRestart, withRestart...))
	return deliveries, nil
}

// beginChange puts one set in place. Services go on with what they have loaded.
func beginChange(ctx context.Context, hs *hostState, order Order, scheduler *restartScheduler) (*change, error) {
	if err := hs.prepare(ctx, order.Items); err != nil {
		return nil, err
	}
	c, err := planChange(ctx, hs, order.Back, scheduler)
	if err != nil {
		return nil, err
	}
	return c, c.apply(ctx, hs)
}

// finish makes the services load a set that is in place, then commits it or rolls it back.
func (d *Delivery) finish(ctx context.Context, hs *hostState, c *change, progress func(Stage)) {
	progress(Restarting)
	journalUpcomingReload(hs, c)
	if d.Stage, d.Err = Restarting, c.restartAll(ctx, hs); d.Err == nil {
		progress(Probing)
		d.Stage, d.Err = Probing, verifyServices(ctx, hs, c)
	}
	d.Generation = c.next.number
	d.Services = profileNames(slices.DeleteFunc(slices.Clone(c.restarted), func(svc *managedService) bool { return svc.action == ActNone }))
	switch {
	case d.Err == nil:
		d.Stage, d.Err = Installing, c.commit(hs)
	case isReloadUnfinished(d.Err):
		d.Err = d.postpone(hs, c, d.Err)
	default:
		err := c.rollBack(ctx, hs)
		d.RolledBack = err == nil
		err = d.postpone(hs, c, err)
		d.Err = errors.Join(d.Err, err)
	}
	if d.Doubts = c.unverified; d.Err == nil {
		d.Certificates = c.next.certificates(hs.config.Log)
	}
	closeErr := c.close(hs)
	d.Err = errors.Join(d.Err, closeErr)
}

// defaultYieldAfter is how long a service may take before the services of other sets go on.
const defaultYieldAfter = 15 * time.Second

// A restartScheduler lets the sets of a delivery restart their services one by one.
type restartScheduler struct {
	mutex          sync.Mutex
	yieldAfter     time.Duration  // before the turn is lent
	setsPerService map[string]int // how many sets each service reads
}

func (s *restartScheduler) register(restart []*managedService) {
	for _, svc := range restart {
		s.setsPerService[svc.id()]++
	}
}

// run starts each job when the turn is free, and waits for all of them.
func (s *restartScheduler) run(jobs []func()) {
	var group sync.WaitGroup
	for _, job := range jobs {
		s.mutex.Lock()
		group.Go(func() {
			defer s.mutex.Unlock()
			job()
		})
	}
	group.Wait()
}

// yieldIfSlow passes the turn to another set if a service takes long; reclaim waits to get it back.
// A service that reads several sets keeps the turn, so that only one of them restarts it at a time.
func (s *restartScheduler) yieldIfSlow(svc *managedService) (reclaim func()) {
	if s == nil || s.setsPerService[svc.id()] > 1 {
		return func() {}
	}
	timer := time.AfterFunc(s.yieldAfter, s.mutex.Unlock)
	return func() {
		if !timer.Stop() {
			s.mutex.Lock()
		}
	}
}
