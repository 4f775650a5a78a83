// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/util/safefs"
)

// wakeSocket returns the path of the socket on which the daemon waits for commands. A connection
// is the whole message. Unlike a signal, it needs no PID, and cannot kill the daemon of an earlier
// release. The leading dot keeps the name apart from those of certificate sets.
func (a *Agent) wakeSocket() string { return filepath.Join(a.root(), install.DefaultRunDir, ".wake") }

// WakeDaemon makes a running daemon read the installed certificates and plan its next renewal. It
// does not wait for that, and does nothing if no daemon runs. As in any reconcile pass, the daemon
// loads agent.toml only if [Agent.Superseded] is true.
//
// A command calls WakeDaemon after its last change. It does so after an error too, because some
// certificate sets may have been installed.
func (a *Agent) WakeDaemon() {
	err := a.connectToDaemon()
	noDaemon := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
	// A user who may not connect cannot have installed anything either.
	if err != nil && !noDaemon && !errors.Is(err, fs.ErrPermission) {
		a.log.Warn("cannot notify the running omen-agent; it will find new certificates within ten minutes", "error", err)
	}
}

func (a *Agent) connectToDaemon() error {
	dialer := net.Dialer{Timeout: time.Second}
	conn, err := dialer.DialContext(context.Background(), "unix", a.wakeSocket())
	if err != nil {
		return err
	}
	return conn.Close()
}

// ListenForWake returns a channel that receives a value after [Agent.WakeDaemon] was called, and a
// function that removes the socket. It only logs a failure, because renewals must continue.
func (a *Agent) ListenForWake(ctx context.Context) (woken <-chan struct{}, stop func()) {
	const warning = "cannot listen for commands; finding the certificates that they install can take ten minutes"
	listener, err := a.createWakeSocket(ctx)
	if err != nil {
		a.log.Warn(warning, "error", err)
		return nil, func() {}
	}
	requests := make(chan struct{}, 1)
	go func() {
		if err := acceptWakeRequests(listener, requests); !errors.Is(err, net.ErrClosed) {
			a.log.Warn(warning, "error", err)
		}
	}()
	return requests, func() { _ = listener.Close() } // the next daemon replaces a leftover socket
}

func acceptWakeRequests(listener net.Listener, requests chan<- struct{}) error {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		conn.Close()
		select {
		case requests <- struct{}{}:
		default: // a reconcile pass is already requested
		}
	}
}

func (a *Agent) createWakeSocket(ctx context.Context) (net.Listener, error) {
	if a.connectToDaemon() == nil {
		return nil, errors.New("another omen-agent daemon is running")
	}
	path := a.wakeSocket()
	if err := os.MkdirAll(filepath.Dir(path), 0o711); err != nil {
		return nil, err
	}
	// Override the umask, because services reach their keys through this directory.
	if err := os.Chmod(filepath.Dir(path), 0o711); err != nil {
		return nil, err
	}
	if err := safefs.IgnoreNotExist(os.Remove(path)); err != nil {
		return nil, err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	return listener, nil
}
