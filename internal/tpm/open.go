// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gofrs/flock"
	"github.com/google/go-tpm/tpm2"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/sleep"
)

// Config selects the TPM to open, and sets passwords and timeouts.
type Config struct {
	// Device is a device node (/dev/tpmrm0 by default), unix:PATH or tcp:HOST:PORT. A socket must
	// carry raw TPM commands, as swtpm's does.
	Device string
	// OwnerAuth and EndorsementAuth are the passwords of the owner and endorsement hierarchies. On
	// most machines both are empty.
	OwnerAuth, EndorsementAuth AuthValue
	// Timeout limits each command. Zero means DefaultTimeout.
	Timeout time.Duration
	// LockWait limits the wait for another Omen process that holds the socket. Zero means
	// DefaultLockWait. Device nodes are not locked, because the kernel arbitrates access to them.
	LockWait time.Duration
	// PCRWait limits how long unsealing is retried while PCRs are being extended. All secrets that
	// are unsealed over the connection share this time. Zero means DefaultPCRWait.
	PCRWait time.Duration
	// Observe, if set, is called with the name of each command just before it is sent.
	Observe func(command string)
}

// Defaults for Config. The timeout is long because a TPM may take two minutes to create an RSA key,
// and the kernel queues a command behind those of other programs. The kernel itself times out the
// slowest commands after five minutes.
const (
	DefaultDevice   = "/dev/tpmrm0"
	DefaultTimeout  = 5 * time.Minute
	DefaultLockWait = 5 * time.Second
)

// DefaultPCRWait is the default for Config.PCRWait. At boot, keys and secrets use one connection
// each, and both waits together must fit in the 90 seconds that services wait for omen-agent.
const DefaultPCRWait = 30 * time.Second

// Errors that callers need to tell apart in order to show the right hint to the operator.
var (
	// ErrAbsent means that there is no TPM at the configured device.
	ErrAbsent = errors.New("no TPM found")
	// ErrBusy means that another program holds the TPM or its slots, or that the TPM keeps
	// postponing a command.
	ErrBusy = errors.New("the TPM is in use by another program")
	// ErrDenied means that this user may not open the TPM.
	ErrDenied = errors.New("no permission to open the TPM")
	// ErrAuth means that a hierarchy's password differs from the configured password.
	ErrAuth = errors.New("not authorized")
	// ErrNoResponse means that a command timed out, or that the connection was lost during a command.
	// The connection cannot be used afterwards.
	ErrNoResponse = errors.New("the TPM does not respond")
	// ErrIndexLookup means that the TPM has not said whether an NV index exists.
	ErrIndexLookup = errors.New("look up NV index")
)

// NeedsPowerCycle reports whether err comes from a TPM that refuses every command, because the firmware has
// not started it or its self-test has failed.
func NeedsPowerCycle(err error) bool {
	return errors.Is(err, tpm2.TPMRCInitialize) || errors.Is(err, tpm2.TPMRCFailure)
}

// A TPM is an open connection to a TPM, as returned by [Open]. It is safe for concurrent use, and
// sends one command at a time.
type TPM struct {
	conn         *commandConn
	config       Config
	primaryCache atomic.Pointer[cachedPrimary]
	// pcrDeadline returns the end of Config.PCRWait. The first call starts the wait.
	pcrDeadline func() time.Time
}

// Open connects to the TPM. It sends no command, except to flush handles that a killed Omen process
// left behind on an emulator's unix socket. Where applicable, the error matches [ErrAbsent],
// [ErrBusy] or [ErrDenied].
func Open(ctx context.Context, config Config) (*TPM, error) {
	if config.Device == "" {
		config.Device = DefaultDevice
	}
	if config.Timeout == 0 {
		config.Timeout = DefaultTimeout
	}
	if config.LockWait == 0 {
		config.LockWait = DefaultLockWait
	}
	if config.PCRWait == 0 {
		config.PCRWait = DefaultPCRWait
	}
	if err := CheckDevice(config.Device); err != nil {
		return nil, err
	}
	connection, err := connect(ctx, config)
	if err != nil {
		return nil, fmt.Errorf("open TPM %s: %w", config.Device, classifyOpenError(err))
	}
	t := &TPM{config: config}
	t.pcrDeadline = sync.OnceValue(func() time.Time { return time.Now().Add(config.PCRWait) })
	tracker, orphans := openHandleTracker(config.Device)
	t.conn = newCommandConn(connection, config.Timeout, config.Observe, tracker)
	if err := t.flushOrphans(ctx, orphans); err != nil {
		closeErr := t.Close()
		return nil, errors.Join(fmt.Errorf("open TPM %s: %w", config.Device, err), closeErr)
	}
	return t, nil
}

// Close flushes any handles that are still loaded, and closes the connection.
func (t *TPM) Close() error {
	var err error
	for _, handle := range t.conn.loadedHandles() {
		err = t.flushAfter(context.Background(), handle, err)
	}
	return errors.Join(err, t.conn.Close())
}

// CheckDevice returns an error unless device has one of the three formats that Open accepts. It
// does not check that the device exists.
func CheckDevice(device string) error {
	kind, address, isSocket := strings.Cut(device, ":")
	switch {
	case !isSocket && strings.HasPrefix(device, "/dev/"):
		return nil
	case isSocket && kind == "unix" && filepath.IsAbs(address):
		return nil
	case isSocket && kind == "tcp":
		if _, _, err := net.SplitHostPort(address); err == nil {
			return nil
		}
	}
	return fmt.Errorf("TPM device %q must be /dev/…, unix:/PATH or tcp:HOST:PORT", device)
}

func connect(ctx context.Context, config Config) (io.ReadWriteCloser, error) {
	network, address, isSocket := strings.Cut(config.Device, ":")
	if !isSocket {
		return openNode(config.Device)
	}
	lock, err := lockSocket(ctx, network, address, config.LockWait)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, config.Timeout)
	defer cancel()
	connection, err := dial(ctx, network, address, config.LockWait)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return &lockedConnection{Conn: connection, lock: lock}, nil
}

// dial connects to the emulator, and retries while the emulator's listen queue is full (EAGAIN).
// The queue can fill up because the emulator serves one connection at a time, and even a closed
// connection stays queued until it is accepted.
func dial(ctx context.Context, network, address string, wait time.Duration) (net.Conn, error) {
	deadline := time.Now().Add(wait)
	for {
		connection, err := new(net.Dialer).DialContext(ctx, network, address)
		if !errors.Is(err, unix.EAGAIN) || time.Now().After(deadline) {
			return connection, err
		}
		if !sleep.For(ctx, 10*time.Millisecond) {
			return nil, errors.Join(err, ctx.Err())
		}
	}
}

// openNode opens a device node in blocking mode, which keeps it out of Go's poller. The kernel's
// poll handler for a TPM blocks until the current command completes.
func openNode(path string) (io.ReadWriteCloser, error) {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// A lockedConnection is a socket connection together with the file lock that excludes other Omen
// processes. Without the lock, swtpm would let a second client connect and never respond to it.
type lockedConnection struct {
	net.Conn
	lock *flock.Flock
}

// Close closes the connection, and then releases the lock.
func (c *lockedConnection) Close() error {
	connErr := c.Conn.Close()
	lockErr := c.lock.Close()
	return errors.Join(connErr, lockErr)
}

func lockSocket(ctx context.Context, network, address string, wait time.Duration) (*flock.Flock, error) {
	path := lockPath(address)
	if network == "tcp" {
		path = filepath.Join(tcpLockDir(), "omen-tpm-"+strings.ReplaceAll(address, "/", "_")+".lock")
	} else if _, err := os.Stat(address); err != nil {
		return nil, err
	}
	lock := flock.New(path, flock.SetFlag(os.O_CREATE|os.O_RDWR|unix.O_NOFOLLOW), flock.SetPermissions(0o600))
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	locked, err := lock.TryLockContext(ctx, 20*time.Millisecond)
	if locked {
		return lock, nil
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, fmt.Errorf("%w: %s is locked", ErrBusy, path)
	}
	return nil, fmt.Errorf("lock %s: %w", path, err)
}

// tcpLockDir returns the directory that holds the lock files for TPMs at TCP addresses. Root uses
// /run, where no other user can create the file first and hold the lock. Other users fall back to
// the temporary directory, as does root in a sandbox where /run is read-only.
func tcpLockDir() string {
	if os.Geteuid() == 0 && unix.Access("/run", unix.W_OK) == nil {
		return "/run"
	}
	return os.TempDir()
}

// classifyOpenError wraps a system error with ErrBusy, ErrDenied or ErrAbsent, if one of them
// applies.
func classifyOpenError(err error) error {
	switch {
	case errors.Is(err, unix.EBUSY), errors.Is(err, unix.EAGAIN):
		return fmt.Errorf("%w: %w", ErrBusy, err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: %w", ErrDenied, err)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ENODEV), errors.Is(err, unix.ENXIO),
		errors.Is(err, unix.ECONNREFUSED):
		return fmt.Errorf("%w: %w", ErrAbsent, err)
	}
	return err
}

// lockPath returns the path of the lock file for a unix socket.
func lockPath(socket string) string { return socket + ".lock" }
