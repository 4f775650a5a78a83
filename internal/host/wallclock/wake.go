// SPDX-License-Identifier: Apache-2.0

package wallclock

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Until waits until the wall clock shows t, ctx ends, or the clock is set, which it reports. It uses
// timerfd_create(2): Go's timers stop while the machine sleeps, and miss a change of the clock.
func Until(ctx context.Context, t time.Time) (clockChanged bool, err error) {
	timer, err := newTimerFD(t)
	if err != nil {
		return false, err
	}
	stop := context.AfterFunc(ctx, func() { _ = timer.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	_, err = timer.Read(make([]byte, 8))
	closeErr := timer.Close()
	switch {
	case errors.Is(err, unix.ECANCELED):
		return true, closeErr
	case ctx.Err() != nil:
		return false, closeErr
	}
	return false, errors.Join(err, closeErr)
}

// newTimerFD gives a timer that can be read once it has run out.
func newTimerFD(t time.Time) (*os.File, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_REALTIME, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("make a timer: %w", err)
	}
	timer := os.NewFile(uintptr(fd), "timer")
	expiry := unix.NsecToTimespec(max(t.UnixNano(), 1)) // zero would disarm it
	if err := unix.TimerfdSettime(fd, unix.TFD_TIMER_ABSTIME|unix.TFD_TIMER_CANCEL_ON_SET, &unix.ItimerSpec{Value: expiry}, nil); err != nil {
		return nil, errors.Join(fmt.Errorf("set a timer: %w", err), timer.Close())
	}
	return timer, nil
}
