// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"context"
	"crypto/tls"
)

// Answer is the former name of [Outcome].
//
// Deprecated: Use Outcome.
type Answer = Outcome

// AnswerOf is the former name of [Classify].
//
// Deprecated: Use Classify.
func AnswerOf(err error) Outcome {
	return Classify(err)
}

// Right is the former name of [Verified].
//
// Deprecated: Use Verified.
const Right = Verified

// Other is the former name of [WrongCertificate].
//
// Deprecated: Use WrongCertificate.
const Other = WrongCertificate

// Refused is the former name of [HandshakeFailed].
//
// Deprecated: Use HandshakeFailed.
const Refused = HandshakeFailed

// Mute is the former name of [Unresponsive].
//
// Deprecated: Use Unresponsive.
const Mute = Unresponsive

// Silent is the former name of [NotListening].
//
// Deprecated: Use NotListening.
const Silent = NotListening

// Goes is the former name of [Attestation.IsPolling].
//
// Deprecated: Use IsPolling.
func (a Attestation) Goes() bool {
	return a.IsPolling()
}

// Server is the former name of [CheckServer].
//
// Deprecated: Use CheckServer.
func Server(ctx context.Context, t Target, clientCert *tls.Certificate) error {
	return CheckServer(ctx, t, clientCert)
}

// Agent is the former name of [CheckAgent].
//
// Deprecated: Use CheckAgent.
func Agent(ctx context.Context, t Target, clientCert *tls.Certificate) error {
	return CheckAgent(ctx, t, clientCert)
}

// Closed is the former name of [CheckAdminAPIProtected].
//
// Deprecated: Use CheckAdminAPIProtected.
func Closed(ctx context.Context, t Target) error {
	return CheckAdminAPIProtected(ctx, t)
}

// Refuses is the former name of [CheckRejectsServerCert].
//
// Deprecated: Use CheckRejectsServerCert.
func Refuses(ctx context.Context, t Target, clientCert tls.Certificate) error {
	return CheckRejectsServerCert(ctx, t, clientCert)
}

// Demands is the former name of [CheckRequiresClientCert].
//
// Deprecated: Use CheckRequiresClientCert.
func Demands(ctx context.Context, t Target) error {
	return CheckRequiresClientCert(ctx, t)
}

// Served is the former name of [CheckServed].
//
// Deprecated: Use CheckServed.
func Served(ctx context.Context, t Target) error {
	return CheckServed(ctx, t)
}

// Ready is the former name of [WaitListening].
//
// Deprecated: Use WaitListening.
func Ready(ctx context.Context, address string, alive func(context.Context) error) error {
	return WaitListening(ctx, address, alive)
}

// Listens is the former name of [CheckListening].
//
// Deprecated: Use CheckListening.
func Listens(ctx context.Context, address string) error {
	return CheckListening(ctx, address)
}

// HasName is the former name of [Target.CheckName].
//
// Deprecated: Use CheckName.
func (t Target) HasName() error {
	return t.CheckName()
}
