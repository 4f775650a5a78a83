// SPDX-License-Identifier: Apache-2.0

package controller

import (
	"context"
	"time"

	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/keylimestate"
)

const (
	// openBaoTimeout bounds the login and the read of a poll, so that an outage does not delay the rest.
	openBaoTimeout = time.Minute

	// rejectedBackoffPolls is the number of polls between two attempts after OpenBao has refused this host.
	// In a fleet with several tenant hosts, only one has the permission.
	rejectedBackoffPolls = 10
)

// login returns a session with OpenBao. A token is reused until two thirds of its lifetime have
// passed, because each login occupies the TPM.
func (c *Controller) login(ctx context.Context) (*bao.Session, error) {
	c.sessionMu.Lock()
	defer c.sessionMu.Unlock()
	if c.session != nil && time.Until(c.session.Ends) > c.session.TTL/3 {
		return c.session, nil
	}
	var err error
	c.session, err = c.tenant.LogIn(ctx)
	return c.session, err
}

// withSession calls use with a session. After an error the next call logs in again, possibly at another node.
func withSession[T any](ctx context.Context, c *Controller, fn func(*bao.Session) (T, error)) (T, error) {
	session, err := c.login(ctx)
	if err != nil {
		return *new(T), err
	}
	result, err := fn(session)
	if err != nil {
		c.sessionMu.Lock()
		defer c.sessionMu.Unlock()
		c.session = nil
	}
	return result, err
}

// readFleet returns nil if OpenBao cannot be read, or has refused a recent read.
func (c *Controller) readFleet(ctx context.Context) *keylimestate.Fleet {
	if c.isBackingOff() {
		return nil
	}
	readCtx, cancel := context.WithTimeout(ctx, openBaoTimeout)
	defer cancel()
	fleet, err := withSession(readCtx, c, func(s *bao.Session) (*keylimestate.Fleet, error) { return c.tenant.Read(readCtx, s) })
	switch {
	case err == nil || ctx.Err() != nil:
	case agent.Refused(err):
		c.rejectedUntil = time.Now().Add(rejectedBackoffPolls * c.interval)
		if !c.readFailed {
			c.log.Info("this host does not report on Keylime's attestations to OpenBao", "reason", err.Error())
		}
	case !c.readFailed:
		c.log.Warn("cannot read from OpenBao which hosts Keylime is to attest", "error", err)
	}
	c.readFailed = err != nil
	return fleet
}

func (c *Controller) isBackingOff() bool { return time.Now().Before(c.rejectedUntil) }

func (c *Controller) report(ctx context.Context, r *keylimestate.Report) (keylimestate.Receipt, error) {
	return withSession(ctx, c, func(s *bao.Session) (keylimestate.Receipt, error) { return c.tenant.Report(ctx, s, r) })
}

func (c *Controller) requestQuarantine(ctx context.Context, r quarantine.Request) (quarantine.Answer, error) {
	return withSession(ctx, c, func(s *bao.Session) (quarantine.Answer, error) { return c.tenant.Quarantine(ctx, s, r) })
}
