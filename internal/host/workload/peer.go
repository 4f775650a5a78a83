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

// How many connections may be open: of one user that is listed, and of all others
// together, so that no user locks out another.
const (
	maxConnsPerUser  = 32
	maxConnsUnlisted = 8
)

// unlistedKey stands for every user that is not listed.
const unlistedKey = -1

// listener takes connections and asks the kernel whose they are.
type listener struct {
	*net.UnixListener
	allowed    func(uid uint32) bool
	mutex      sync.Mutex
	connCounts map[int64]int // by user, or others
}

// peerConn is a connection of a process whose user is known.
type peerConn struct {
	net.Conn
	uid         uint32
	allowed     bool
	releaseSlot func()
}

// Close gives the connection's place back.
func (c *peerConn) Close() error {
	c.releaseSlot()
	return c.Conn.Close()
}

// Accept takes the next connection for which there is room.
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

// acquireSlot finds a place for a connection.
func (l *listener) acquireSlot(c *peerConn) bool {
	key, limit := int64(unlistedKey), maxConnsUnlisted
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
		if l.connCounts[key]--; l.connCounts[key] == 0 {
			delete(l.connCounts, key)
		}
	})
	return true
}

// peerUID is the user of the process that connected, as the kernel says.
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

// errSocketInUse says that another process serves at the socket.
var errSocketInUse = errors.New("another process is listening there")

// removeStaleSocket removes the socket of a process that was killed. What is served stays,
// and what is no socket.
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
