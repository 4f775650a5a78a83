// SPDX-License-Identifier: Apache-2.0

package install

import (
	"sync"
	"time"
)

// defaultYieldAfter is how long one service may take to restart before the services of other
// certificate sets are allowed to proceed.
const defaultYieldAfter = 15 * time.Second

// A turn is the right to work on a certificate set, which only one set has at a time. It is not tied to a
// goroutine: one goroutine may take it, and another may give it up.
type turn struct{ taken chan struct{} }

func newTurn() turn { return turn{taken: make(chan struct{}, 1)} }

// take waits until the turn is free.
func (t turn) take() { t.taken <- struct{}{} }

func (t turn) giveUp() { <-t.taken }

// lendAfter gives up the caller's turn after a delay, unless the caller has called reclaim by then. In both
// cases, the caller has the turn when reclaim returns.
func (t turn) lendAfter(delay time.Duration) (reclaim func()) {
	timer := time.AfterFunc(delay, t.giveUp)
	return func() {
		if wasLent := !timer.Stop(); wasLent {
			t.take()
		}
	}
}

// restartScheduler runs the restart phases of a delivery's sets one at a time, and in order.
//
// A set that has waited yieldAfter for a service lends its turn to the other sets, and reclaims the turn before
// it does anything else. So only the restart or restoration of a slow service can overlap with the work of
// another set. Calls to Deliver's progress function, journal writes, commits and file rollbacks
// never run concurrently. The callback for slow services that ctx may carry is not serialized.
type restartScheduler struct {
	turn           turn
	yieldAfter     time.Duration
	setsPerService map[string]int // number of sets that restart each service, keyed by service ID
	reloaded       sync.Map       // has the IDs of the services that this delivery has reloaded
}

func newRestartScheduler(yieldAfter time.Duration) *restartScheduler {
	return &restartScheduler{turn: newTurn(), yieldAfter: yieldAfter, setsPerService: map[string]int{}}
}

// register records the services that one certificate set will restart. All sets must be registered
// before run is called.
func (s *restartScheduler) register(services []*managedService) {
	for _, svc := range services {
		s.setsPerService[svc.id()]++
	}
}

// recordReload notes that svc has loaded its files without an error.
func (s *restartScheduler) recordReload(svc *managedService) {
	if s != nil && svc.reloadsItself() {
		s.reloaded.Store(svc.id(), true)
	}
}

// hasReloaded reports whether the reload for an earlier set has also loaded the files of svc. A delivery
// switches the files of all sets before it reloads any service.
func (s *restartScheduler) hasReloaded(svc *managedService) bool {
	if s == nil || !svc.reloadsItself() {
		return false
	}
	_, isReloaded := s.reloaded.Load(svc.id())
	return isReloaded
}

// run gives each job its turn, and waits for all of them to finish.
func (s *restartScheduler) run(jobs []func()) {
	var group sync.WaitGroup
	for i, job := range jobs {
		s.turn.take() // before the job's goroutine starts, which preserves the order
		runInTurn := func() {
			defer s.turn.giveUp()
			job()
		}
		if i == len(jobs)-1 {
			runInTurn() // the crash tests trace only the caller's thread
		} else {
			group.Go(runInTurn)
		}
	}
	group.Wait()
}

// yieldIfSlow lets other sets proceed if svc takes long. The caller must have the turn, and must call reclaim
// when it has finished with svc. s may be nil.
func (s *restartScheduler) yieldIfSlow(svc *managedService) (reclaim func()) {
	if s == nil {
		return func() {}
	}
	if s.setsPerService[svc.id()] > 1 {
		return func() {} // two sets must never restart one service at the same time
	}
	return s.turn.lendAfter(s.yieldAfter)
}
