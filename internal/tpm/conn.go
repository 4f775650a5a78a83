// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/util/sleep"
)

// maxResponseSize is the largest response that a PC Client TPM sends, 4096 bytes
// (TPM_PT_MAX_RESPONSE_SIZE).
const maxResponseSize = 4096

// A commandConn sends TPM commands over one connection, one command at a time.
type commandConn struct {
	device  io.ReadWriteCloser
	reader  *bufio.Reader
	timeout time.Duration
	observe func(command string)
	tracker *handleTracker // nil with the kernel's resource manager (/dev/tpmrm0)

	sendLock  chan struct{} // a cancelable mutex: receive to lock, send to unlock
	closeOnce sync.Once
	// fatalErr is set once the connection has become unusable. It is guarded by sendLock.
	fatalErr error
}

func newCommandConn(connection io.ReadWriteCloser, timeout time.Duration, observe func(string), tracker *handleTracker) *commandConn {
	if observe == nil {
		observe = func(string) {}
	}
	c := &commandConn{
		device: connection,
		// The buffer must fit a whole response, because some kernels discard the rest of a response
		// after a short read from the device node.
		reader:   bufio.NewReaderSize(connection, maxResponseSize),
		timeout:  timeout,
		observe:  observe,
		tracker:  tracker,
		sendLock: make(chan struct{}, 1),
	}
	c.sendLock <- struct{}{}
	return c
}

// Close closes the connection, even if a command is still pending.
func (c *commandConn) Close() (err error) {
	c.closeOnce.Do(func() { err = c.device.Close() })
	return err
}

// maxSendAttempts limits how often a command is sent while the TPM asks for a retry. With the
// backoff in send, the TPM has about five seconds to become ready.
const maxSendAttempts = 16

// loadedHandles returns the tracked handles that are still loaded. It returns nil if the connection
// is busy or broken, because the handles could not be flushed then.
func (c *commandConn) loadedHandles() []tpm2.TPMHandle {
	select {
	case <-c.sendLock:
	default:
		return nil // a command is still pending
	}
	defer func() { c.sendLock <- struct{}{} }()
	if c.fatalErr != nil || c.tracker == nil {
		return nil
	}
	return c.tracker.handlesNewestFirst()
}

// send sends a command and returns its response. It retries with backoff while the TPM reports that
// it did not start the command.
func (c *commandConn) send(ctx context.Context, command []byte) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	select {
	case <-c.sendLock:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	defer func() { c.sendLock <- struct{}{} }()
	backoff := time.Millisecond
	for range maxSendAttempts {
		response, err := c.exchange(ctx, command)
		if err != nil {
			return nil, err
		}
		if !isRetryable(response) {
			c.tracker.update(command, response)
			return response, nil
		}
		if !sleep.For(ctx, backoff) {
			return nil, ctx.Err()
		}
		backoff = min(2*backoff, time.Second/2)
	}
	return nil, fmt.Errorf("%w: it postponed the command %d times", ErrBusy, maxSendAttempts)
}

// isRetryable reports whether the response code means that the TPM did not start the command, and
// that it should be sent again (TPM 2.0 part 2, section 6.6.3).
func isRetryable(response []byte) bool {
	switch tpm2.TPMRC(binary.BigEndian.Uint32(response[6:headerSize])) {
	case tpm2.TPMRCRetry, tpm2.TPMRCYielded, tpm2.TPMRCTesting, tpm2.TPMRCNVRate:
		return true
	}
	return false
}

// cancelGracePeriod is how long to keep waiting for a pending command after its context is done.
// Only the response reveals which handle the command has loaded.
const cancelGracePeriod = 5 * time.Second

// A commandResult is the outcome of one round trip.
type commandResult struct {
	response []byte
	err      error
}

// exchange writes a command and reads its response, subject to ctx and the timeout. After any
// failure the connection is permanently unusable, because a response may be pending or partly read.
func (c *commandConn) exchange(ctx context.Context, command []byte) ([]byte, error) {
	if c.fatalErr != nil {
		return nil, c.fatalErr
	}
	c.observe(CommandName(command))
	done := make(chan commandResult, 1)
	// I/O on a device node blocks in the kernel until the command completes, and does not support
	// deadlines. Run it in a goroutine so that the wait can be abandoned.
	go func() {
		response, err := c.roundTrip(command)
		done <- commandResult{response, err}
	}()
	result, ok := waitForResult(ctx, done, c.timeout)
	if !ok && ctx.Err() != nil && c.tracker != nil {
		result, ok = waitForResult(context.WithoutCancel(ctx), done, min(cancelGracePeriod, c.timeout))
	}
	if ok {
		c.fatalErr = result.err
		return result.response, result.err
	}
	cause := fmt.Errorf("%s did not finish within %s", CommandName(command), c.timeout)
	if err := ctx.Err(); err != nil {
		cause = err
	}
	c.fatalErr = fmt.Errorf("%w: %w", ErrNoResponse, cause)
	return nil, errors.Join(c.fatalErr, c.Close())
}

func waitForResult(ctx context.Context, done <-chan commandResult, timeout time.Duration) (commandResult, bool) {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case result := <-done:
		return result, true
	case <-timer.C:
	case <-ctx.Done():
	}
	return commandResult{}, false
}

func (c *commandConn) roundTrip(command []byte) ([]byte, error) {
	if _, err := c.device.Write(command); err != nil {
		return nil, fmt.Errorf("%w: send command: %w", ErrNoResponse, err)
	}
	header := make([]byte, headerSize)
	if _, err := io.ReadFull(c.reader, header); err != nil {
		return nil, fmt.Errorf("%w: read response: %w", ErrNoResponse, err)
	}
	size := binary.BigEndian.Uint32(header[2:6])
	if size < headerSize || size > maxResponseSize {
		return nil, fmt.Errorf("read response: its header says %d bytes", size)
	}
	response := append(header, make([]byte, size-headerSize)...)
	if _, err := io.ReadFull(c.reader, response[headerSize:]); err != nil {
		return nil, fmt.Errorf("%w: read response: %w", ErrNoResponse, err)
	}
	stripResourceManagerLayer(response)
	return response, nil
}

// stripResourceManagerLayer replaces an error code from the kernel's resource manager with the code
// that the TPM would send, so that callers need to know only the TPM's codes. When /dev/tpmrm0
// responds in the TPM's place, it puts its layer number above the code (TSS2_RESMGR_TPM_RC_LAYER).
// For example, TPM_RC_COMMAND_CODE (0x143) arrives as 0xB0143. An error never becomes a success.
func stripResourceManagerLayer(response []byte) {
	const resourceManagerLayer = 11
	layer := response[6:8]
	code := response[8:headerSize]
	if binary.BigEndian.Uint16(layer) == resourceManagerLayer && binary.BigEndian.Uint16(code) != 0 {
		clear(layer)
	}
}

// A contextTransport adapts a commandConn to go-tpm's transport interface for the duration of one
// operation.
type contextTransport struct {
	ctx  context.Context // stored because transport.TPM.Send takes no context
	conn *commandConn
}

// Send implements transport.TPM. The context can cancel only the first command of an operation.
//
// go-tpm sends further commands only to use and end a session that it has just started, or to flush
// that session. These commands are limited only by the command timeout.
func (c *contextTransport) Send(command []byte) ([]byte, error) {
	response, err := c.conn.send(c.ctx, command)
	c.ctx = context.WithoutCancel(c.ctx)
	return response, err
}

// transport returns a go-tpm transport for one operation, bound to ctx.
func (t *TPM) transport(ctx context.Context) *contextTransport { return &contextTransport{ctx, t.conn} }

// cleanupTransport returns a transport that ignores the cancellation of ctx, for flushing handles.
// The command timeout still applies.
func (t *TPM) cleanupTransport(ctx context.Context) *contextTransport {
	return t.transport(context.WithoutCancel(ctx))
}
