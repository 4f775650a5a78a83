// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// Connection limits. Each user listed in the configuration has a separate limit, and all unlisted
// users share one limit. No user can therefore lock out a listed user.
const (
	maxConnsPerUser      = 32
	maxUnlistedUserConns = 8
)

// unlistedUsersKey is the key in listener.connCounts that all unlisted users share.
const unlistedUsersKey = -1

// listener accepts Unix socket connections, identifies each peer's user, and enforces the
// connection limits.
type listener struct {
	*net.UnixListener
	allowed    func(uid uint32) bool
	mutex      sync.Mutex
	connCounts map[int64]int // open connections, keyed by UID or unlistedUsersKey
}

// peerConn is a connection together with the UID of the peer process.
type peerConn struct {
	net.Conn
	uid         uint32
	allowed     bool
	releaseSlot func()
}

// Close releases the connection's slot and closes the connection.
func (c *peerConn) Close() error {
	c.releaseSlot()
	return c.Conn.Close()
}

// Accept returns the next connection. It closes and skips connections that exceed a limit or whose
// peer cannot be identified.
func (l *listener) Accept() (net.Conn, error) {
	for {
		accepted, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}
		uid, err := peerUID(accepted)
		if err != nil {
			_ = accepted.Close()
			continue
		}
		c := &peerConn{Conn: accepted, uid: uid, allowed: l.allowed(uid)}
		if l.acquireSlot(c) {
			return c, nil
		}
		_ = accepted.Close()
	}
}

// acquireSlot counts c against its connection limit, and reports whether a slot was free. On
// success, it sets c.releaseSlot.
func (l *listener) acquireSlot(c *peerConn) bool {
	key, limit := int64(unlistedUsersKey), maxUnlistedUserConns
	if c.allowed {
		key, limit = int64(c.uid), maxConnsPerUser
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.connCounts[key] >= limit {
		return false
	}
	l.connCounts[key]++
	c.releaseSlot = sync.OnceFunc(func() {
		l.mutex.Lock()
		defer l.mutex.Unlock()
		l.connCounts[key]--
		if l.connCounts[key] == 0 {
			delete(l.connCounts, key)
		}
	})
	return true
}

// peerUID returns the UID of the process that connected, as reported by SO_PEERCRED.
func peerUID(c *net.UnixConn) (uid uint32, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	var peer *unix.Ucred
	var sockoptErr error
	if err := raw.Control(func(fd uintptr) { peer, sockoptErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) }); err != nil {
		return 0, err
	}
	if sockoptErr != nil {
		return 0, fmt.Errorf("identify the client process: %w", sockoptErr)
	}
	return peer.Uid, nil
}

// errSocketInUse means that another process is listening on the socket.
var errSocketInUse = errors.New("another process is listening there")

// removeStaleSocket removes a socket that a killed process left at path. It returns an error, and
// removes nothing, if a process is listening on the socket or if the file is not a socket.
func removeStaleSocket(path string) error {
	var stat unix.Stat_t
	err := unix.Lstat(path, &stat)
	switch {
	case errors.Is(err, unix.ENOENT):
		return nil
	case err != nil:
		return fmt.Errorf("%s: %w", path, err)
	case stat.Mode&unix.S_IFMT != unix.S_IFSOCK:
		return fmt.Errorf("%s exists and is not a socket", path)
	}
	probe, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: path, Net: "unix"})
	if err == nil {
		_ = probe.Close()
		return fmt.Errorf("%s: %w", path, errSocketInUse)
	}
	if !errors.Is(err, syscall.ECONNREFUSED) {
		return err
	}
	return unix.Unlink(path)
}
