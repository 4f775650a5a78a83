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
	"sync/atomic"
	"time"

	"github.com/gofrs/flock"
	"golang.org/x/sys/unix"
)

// Config says which TPM to open and how patient to be.
type Config struct {
	// Device is a device node (/dev/tpmrm0, the default), unix:PATH or
	// tcp:HOST:PORT. Sockets carry raw TPM commands, as swtpm's do.
	Device string
	// OwnerAuth and EndorsementAuth authorise the hierarchies; most machines
	// leave both empty.
	OwnerAuth, EndorsementAuth AuthValue
	// Timeout bounds one command; 0 is DefaultTimeout.
	Timeout time.Duration
	// LockWait bounds the wait for another program of ours that holds the
	// socket; 0 is DefaultLockWait. Device nodes need none: the kernel shares
	// them.
	LockWait time.Duration
	// Observe, if set, hears the name of every command just before it is sent.
	Observe func(command string)
}

// Defaults of Config. A TPM may take two minutes to make an RSA key, and the kernel has a command
// wait for those of other programs. It gives up the longest ones after five minutes itself.
const (
	DefaultDevice   = "/dev/tpmrm0"
	DefaultTimeout  = 5 * time.Minute
	DefaultLockWait = 5 * time.Second
)

// Errors a caller tells apart: each has another remedy.
var (
	// ErrAbsent says that there is no TPM where the configuration says.
	ErrAbsent = errors.New("no TPM found")
	// ErrBusy says that another program holds the TPM.
	ErrBusy = errors.New("the TPM is in use by another program")
	// ErrDenied says that this user may not open the TPM.
	ErrDenied = errors.New("no permission to open the TPM")
	// ErrAuth says that the authorisation value of a hierarchy is another one than
	// the configured.
	ErrAuth = errors.New("not authorised")
	// ErrNoAnswer says that a command was not answered in time, or that the TPM went
	// away in its midst. The connection is of no use after it.
	ErrNoAnswer = errors.New("the TPM does not respond")
)

// A TPM is one open connection. It is safe for concurrent use; commands are
// sent one at a time. Open makes one, Close ends it.
type TPM struct {
	conn         *commandConn
	config       Config
	primaryCache atomic.Pointer[cachedPrimary]
}

// Open connects to the TPM and sends it nothing, but where a program of ours was
// killed that held an emulator's socket: then it flushes what that one had loaded.
// Its error is or wraps ErrAbsent, ErrBusy or ErrDenied where one of them says it.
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
	if err := CheckDevice(config.Device); err != nil {
		return nil, err
	}
	connection, err := connect(ctx, config)
	if err != nil {
		return nil, fmt.Errorf("open TPM %s: %w", config.Device, classifyOpenError(err))
	}
	t := &TPM{config: config}
	tracker, orphans := openHandleTracker(config.Device)
	t.conn = newCommandConn(connection, config.Timeout, config.Observe, tracker)
	if err := t.flushOrphans(ctx, orphans); err != nil {
		return nil, errors.Join(fmt.Errorf("open TPM %s: %w", config.Device, err), t.Close())
	}
	return t, nil
}

// Close flushes what is still loaded, and ends the connection.
func (t *TPM) Close() error {
	var err error
	for _, handle := range t.conn.loadedHandles() {
		err = t.flushAfter(context.Background(), handle, err)
	}
	return errors.Join(err, t.conn.Close())
}

// CheckDevice says whether device is spelled as one of the three forms Open
// takes. It does not look whether it is there.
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

// dial waits while the emulator's queue of connections is full: it serves one
// at a time, and frees the place of a closed one only when it gets to it.
func dial(ctx context.Context, network, address string, wait time.Duration) (net.Conn, error) {
	for deadline := time.Now().Add(wait); ; {
		connection, err := new(net.Dialer).DialContext(ctx, network, address)
		if !errors.Is(err, unix.EAGAIN) || time.Now().After(deadline) {
			return connection, err
		}
		select {
		case <-ctx.Done():
			return nil, errors.Join(err, ctx.Err())
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// openNode opens a device node for blocking reads. Go's poller must not have
// it: the kernel's poll of a TPM waits, inside, for the command to end.
func openNode(path string) (io.ReadWriteCloser, error) {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// A lockedConnection holds the lock that keeps a second program of ours from a
// socket: swtpm would let it in and never answer.
type lockedConnection struct {
	net.Conn
	lock *flock.Flock
}

// Close gives up the connection, then the lock.
func (c *lockedConnection) Close() error { return errors.Join(c.Conn.Close(), c.lock.Close()) }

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

// tcpLockDir returns the directory for the locks of TCP addresses. Root uses /run, where no other
// user can create the file first and hold it. Other users, and a sandbox in which /run is read-only,
// use the temporary directory.
func tcpLockDir() string {
	if os.Geteuid() == 0 && unix.Access("/run", unix.W_OK) == nil {
		return "/run"
	}
	return os.TempDir()
}

// classifyOpenError puts the one word a caller branches on in front of the system's.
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

// lockPath is the file beside a unix socket that locks it.
func lockPath(socket string) string { return socket + ".lock" }
