// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"context"
	"errors"
	"time"

	"funlab.casa/omen/internal/host/localjobs"
	"funlab.casa/omen/internal/shared/keylimestate"
)

const (
	// checkInterval is the time between two checks of dpkg's database, which cost no request.
	checkInterval = 10 * time.Second
	// maxSyncInterval limits the growing delay between the requests of a host that waits for its policy,
	// or for OpenBao.
	maxSyncInterval = 10 * time.Minute
	// syncTimeout stays below the time for which the hook waits for the lock.
	syncTimeout = 50 * time.Second
	// hookListLifetime is how long the daemon keeps the hook's list, which also names the replaced versions.
	hookListLifetime = 24 * time.Hour
	// scanLifetime is the age up to which a search for stray programs can lead to the assignment.
	scanLifetime = 10 * time.Minute
)

var (
	errBusy      = errors.New("apt or dpkg is running")
	errNeedsScan = errors.New("the list needs a search for stray programs")
)

// News is what the daemon knows about the host after a reconcile pass.
type News struct {
	Gate *Gate // nil if the host lacks the setting
	// Digest is that of the stored list, as OpenBao has last named it to any omen-agent process.
	Digest string
}

// Loop sends the host's list when the daemon starts, and whenever OpenBao's copy no longer fits the host.
// Once the host's programs are checked, it makes no request while nothing changes.
type Loop struct {
	news chan News
	gate *Gate

	digest    string    // of the stored list, at the last sync
	stamp     string    // of dpkg's database, at the last attempt to sync
	due       time.Time // of the next sync without a change; zero for none
	since     time.Time // start of the present wait
	stage     keylimestate.Stage
	lastError string
	scan      scan
	cleared   clearedStrays

	failingSince time.Time // zero after a success
}

// scan is the result of a search for stray programs.
type scan struct {
	time  time.Time
	stamp string
	paths []string
	jobs  localjobs.Executables
}

// NewLoop returns a loop that is idle until [Loop.Observe] gives it a gate.
func NewLoop() *Loop { return &Loop{news: make(chan News, 1)} }

// Observe passes news to the loop without blocking. Only one goroutine may call it.
func (l *Loop) Observe(news News) {
	select {
	case <-l.news:
	default:
	}
	l.news <- news
}

// Run keeps the list up to date until ctx is canceled.
func (l *Loop) Run(ctx context.Context) {
	var tick <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case news := <-l.news:
			l.apply(news)
		case <-tick:
		}
		tick = nil
		if l.gate != nil {
			l.step(ctx, time.Now())
			tick = time.After(checkInterval)
		}
	}
}

func (l *Loop) apply(news News) {
	if news.Gate == nil || news.Digest != l.digest {
		l.digest = news.Digest
		l.stamp = ""
	}
	l.gate = news.Gate
}

// step syncs the list if there is a reason to, and schedules the next sync.
func (l *Loop) step(ctx context.Context, now time.Time) {
	stamp := l.gate.System.Stamp()
	isDue := !l.due.IsZero() && !now.Before(l.due)
	if stamp == l.stamp && !isDue {
		return
	}
	current, err := l.sync(ctx, stamp, now)
	if errors.Is(err, errNeedsScan) {
		current, err = l.scanAndSync(ctx, stamp, now)
	}
	if errors.Is(err, errBusy) || ctx.Err() != nil {
		return
	}
	if stamp != l.stamp {
		l.since = now
	}
	l.stamp = stamp
	if saveErr := l.trackFailure(err, now); saveErr != nil {
		l.gate.Log.Warn("cannot save the state", "error", saveErr)
	}
	if err != nil {
		l.scheduleRetry(err, now)
		return
	}
	if current.Digest != l.digest { // a new list starts a new wait
		l.since = now
	}
	l.digest = current.Digest
	l.lastError = ""
	l.schedule(current, now)
}

// backoff returns the time of the next request in a wait. The delay is a quarter of the wait so far.
func (l *Loop) backoff(now time.Time, minDelay time.Duration) time.Time {
	return now.Add(min(max(now.Sub(l.since)/4, minDelay), maxSyncInterval))
}

// scheduleRetry also applies to a quarantine, after which the controller needs a new list to attest the host.
func (l *Loop) scheduleRetry(err error, now time.Time) {
	if err.Error() != l.lastError && !errors.Is(err, ErrExempt) {
		l.gate.Log.Warn("cannot send the list of packages", "error", err)
	}
	l.lastError = err.Error()
	l.due = l.backoff(now, 3*checkInterval)
}

func (l *Loop) schedule(current stored, now time.Time) {
	if current.stage() != l.stage {
		l.stage = current.stage()
		l.since = now
	}
	if !current.isChecked() {
		l.due = l.backoff(now, checkInterval)
		return
	}
	l.gate.Server.Forget()
	l.scan = scan{}
	l.cleared = clearedStrays{}
	l.due = time.Time{}
	if len(current.list.Incoming) > 0 {
		l.due = current.list.Time.Add(hookListLifetime)
	}
}

// scanAndSync searches without the lock, so that apt does not wait for the search.
func (l *Loop) scanAndSync(ctx context.Context, stamp string, now time.Time) (stored, error) {
	paths, err := l.gate.System.Strays(ctx)
	if err != nil {
		return stored{}, err
	}
	jobs, err := l.gate.System.Jobs()
	if err != nil {
		return stored{}, err
	}
	l.scan = scan{time: now, stamp: stamp, paths: paths, jobs: jobs}
	return l.sync(ctx, stamp, now)
}

// sync reads the stored list, and replaces it if necessary. stamp is that of dpkg's database.
func (l *Loop) sync(ctx context.Context, stamp string, now time.Time) (stored, error) {
	if err := l.checkIdle(stamp); err != nil {
		return stored{}, err
	}
	lockCtx, stopWaiting := context.WithTimeout(ctx, time.Second)
	defer stopWaiting()
	unlock, err := l.gate.lock(lockCtx)
	if errors.Is(err, context.DeadlineExceeded) { // the hook of "dpkg -i" runs before dpkg takes its own lock
		return stored{}, errBusy
	}
	if err != nil {
		return stored{}, err
	}
	defer unlock()
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	current, err := l.gate.read(ctx)
	if err != nil {
		return stored{}, err
	}
	r := loadRecord(l.gate.System.Root)
	r.MayBeChecked = current.mayBeChecked(r)
	if err := r.save(); err != nil {
		return stored{}, err
	}
	list, err := l.wanted(ctx, current, stamp, now)
	if err != nil {
		return stored{}, err
	}
	if current.Digest != "" && isSame(list, current.list) {
		return current, nil
	}
	if err := l.checkIdle(stamp); err != nil {
		return stored{}, err
	}
	return l.gate.write(ctx, r, list)
}

// checkIdle returns errBusy if apt or dpkg is running, or has run since stamp was taken.
func (l *Loop) checkIdle(stamp string) error {
	isBusy, err := l.gate.System.IsBusy()
	if isBusy || l.gate.System.Stamp() != stamp {
		return errBusy
	}
	return err
}
