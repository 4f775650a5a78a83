// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/wait"
)

func TestOnlyCurrentWordWakesController(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	w := &wakeListener{woken: make(chan struct{}, 10)}
	defer w.close()
	log := slog.New(slog.DiscardHandler)
	conn := must.Get(net.Dial("udp", fmt.Sprint("127.0.0.1:", wakePort)))(t)
	defer conn.Close()
	send := func(words ...string) {
		for _, word := range words {
			must.Get(conn.Write([]byte(word)))(t)
		}
	}
	first := w.invite(log).Word
	send("", "guess", first+"x", w.invite(log).Word)
	<-w.woken
	second := w.invite(log).Word
	send(first, first, second)
	wait.For(t, time.Minute, "the second word is used", func() bool { return w.word.Load() == nil && len(w.woken) > 0 })
	if len(w.woken) != 1 || second == first {
		t.Errorf("%d datagrams have woken the controller", len(w.woken))
	}
}

func TestNewListCausesPollsUntilItIsAnswered(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	f := newCheckedFleet(t)
	f.apply("bad-log") // so that the answer needs no quotes
	f.controller.interval = time.Hour
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { f.controller.Run(ctx) })
	read := func(isReached func() bool) func() bool {
		return func() bool {
			f.mu.Lock()
			defer f.mu.Unlock()
			return isReached()
		}
	}
	var wake keylimestate.Wake
	wait.For(t, time.Minute, "an invitation", read(func() bool { wake = f.wake; return wake.Word != "" }))
	read(func() bool { f.send(packagelist.List{Installed: packages("ls=2", "sh=1")}); return true })()
	conn := must.Get(net.Dial("udp", fmt.Sprint("127.0.0.1:", wake.Port)))(t)
	defer conn.Close()
	must.Get(conn.Write([]byte(wake.Word)))(t)
	wait.For(t, time.Minute, "the answer", read(func() bool { return f.web().Programs.List == f.web().ListDigest }))
}

func TestStalledIMALogDelaysNoPoll(t *testing.T) {
	f := newCheckedFleet(t)
	release := make(chan struct{})
	defer f.controller.programs.close()
	defer close(release)
	f.Stalls = map[string]chan struct{}{"agent": release}
	clear(f.controller.imaInspectedAt)
	f.controller.imaWait = time.Millisecond
	for range 2 {
		f.controller.poll(t.Context(), true)
	}
	if !f.controller.programs.imaReads["web"].isRunning() {
		t.Error("a poll has waited for the log")
	}
}
