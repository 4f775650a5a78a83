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
)

// maxResponseSize bounds a response; the largest a PC Client TPM sends is 4096
// bytes (TPM_PT_MAX_RESPONSE_SIZE).
const maxResponseSize = 4096

// A commandConn carries framed commands over one connection, one at a time.
type commandConn struct {
	device  io.ReadWriteCloser
	reader  *bufio.Reader
	timeout time.Duration
	observe func(command string)
	tracker *handleTracker // nil where a resource manager keeps book

	sendLock  chan struct{} // holds one token: whose turn it is to send
	closeOnce sync.Once
	fatalErr  error // set, with the turn held, when the framing is lost
}

func newCommandConn(connection io.ReadWriteCloser, timeout time.Duration, observe func(string), tracker *handleTracker) *commandConn {
	if observe == nil {
		observe = func(string) {}
	}
	c := &commandConn{
		device: connection,
		// One read must take the whole response: some kernels drop what a short
		// read of a device node leaves behind.
		reader:   bufio.NewReaderSize(connection, maxResponseSize),
		timeout:  timeout,
		observe:  observe,
		tracker:  tracker,
		sendLock: make(chan struct{}, 1),
	}
	c.sendLock <- struct{}{}
	return c
}

// Close ends the connection, also under a command that hangs.
func (c *commandConn) Close() (err error) {
	c.closeOnce.Do(func() { err = c.device.Close() })
	return err
}

// maxSendAttempts bounds how often a TPM may say "not now"; with the pauses below it
// has some five seconds to get ready.
const maxSendAttempts = 16

// loadedHandles lists what is loaded and can still be flushed.
func (c *commandConn) loadedHandles() []tpm2.TPMHandle {
	select {
	case <-c.sendLock:
	default:
		return nil // a command hangs
	}
	defer func() { c.sendLock <- struct{}{} }()
	if c.fatalErr != nil || c.tracker == nil {
		return nil
	}
	return c.tracker.newestFirst()
}

// send runs one command, again where the TPM says that it was not started.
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
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		backoff = min(2*backoff, time.Second/2)
	}
	return nil, fmt.Errorf("%w: it postponed the command %d times", ErrBusy, maxSendAttempts)
}

// isRetryable says whether the TPM did not start the command and wants it sent
// again (TPM 2.0 part 2, section 6.6.3).
func isRetryable(response []byte) bool {
	switch tpm2.TPMRC(binary.BigEndian.Uint32(response[6:headerSize])) {
	case tpm2.TPMRCRetry, tpm2.TPMRCYielded, tpm2.TPMRCTesting, tpm2.TPMRCNVRate:
		return true
	}
	return false
}

// cancelGracePeriod is how long a command that was begun is waited for after its context has
// ended. Without its answer nobody knows what it left in the TPM.
const cancelGracePeriod = 5 * time.Second

// A commandResult is how a command ended.
type commandResult struct {
	response []byte
	err      error
}

// exchange writes a command and reads its response. Whatever goes wrong on the
// way leaves an answer pending or half read, so the link is of no use after it.
func (c *commandConn) exchange(ctx context.Context, command []byte) ([]byte, error) {
	if c.fatalErr != nil {
		return nil, c.fatalErr
	}
	c.observe(CommandName(command))
	done := make(chan commandResult, 1)
	// A device node blocks in the kernel until the command ends and has no
	// deadline; the wait for it must be given up from outside.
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
	cause := fmt.Errorf("%s has taken %s", CommandName(command), c.timeout)
	if err := ctx.Err(); err != nil {
		cause = err
	}
	c.fatalErr = fmt.Errorf("%w: %w", ErrNoAnswer, cause)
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
		return nil, fmt.Errorf("%w: send command: %w", ErrNoAnswer, err)
	}
	header := make([]byte, headerSize)
	if _, err := io.ReadFull(c.reader, header); err != nil {
		return nil, fmt.Errorf("%w: read response: %w", ErrNoAnswer, err)
	}
	size := binary.BigEndian.Uint32(header[2:6])
	if size < headerSize || size > maxResponseSize {
		return nil, fmt.Errorf("read response: its header says %d bytes", size)
	}
	response := append(header, make([]byte, size-headerSize)...)
	if _, err := io.ReadFull(c.reader, response[headerSize:]); err != nil {
		return nil, fmt.Errorf("%w: read response: %w", ErrNoAnswer, err)
	}
	return response, nil
}

// contextTransport is a link with the context of one operation: what go-tpm takes as a
// transport.
type contextTransport struct {
	ctx  context.Context // here because go-tpm's interface has no place for it
	conn *commandConn
}

// Send implements transport.TPM. The first command heeds the context. What go-tpm
// sends after it, it sends for its sake: the command that a session was started
// for, which ends it, or the flush of a session that was of no use. They are cut
// short by the timeout of a command alone.
func (c *contextTransport) Send(command []byte) ([]byte, error) {
	response, err := c.conn.send(c.ctx, command)
	c.ctx = context.WithoutCancel(c.ctx)
	return response, err
}

// transport binds the TPM to ctx for one operation.
func (t *TPM) transport(ctx context.Context) *contextTransport { return &contextTransport{ctx, t.conn} }

// cleanupTransport is in for what must be done even when ctx is over: flushing. The
// timeout of a command still holds.
func (t *TPM) cleanupTransport(ctx context.Context) *contextTransport {
	return t.transport(context.WithoutCancel(ctx))
}
