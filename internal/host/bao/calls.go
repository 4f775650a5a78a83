// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/shared/pkirole"
)

const (
	opChallenge  = "challenge"
	opLogin      = "login"
	opLookup     = "lookup"
	opUnwrap     = "unwrap"
	opSign       = "sign"
	opReadRole   = "role"
	opReport     = "report"
	opHealth     = "health"
	opReadPublic = "published"
)

// Signed is the data of an answer to pki/sign/:role, as OpenBao names it: PEM
// texts, without a final newline, not judged.
type Signed struct {
	Certificate string   `json:"certificate"`
	IssuingCA   string   `json:"issuing_ca"`
	CAChain     []string `json:"ca_chain"`
}

// Check refuses an answer without a certificate.
func (s *Signed) Check() error {
	if s.Certificate == "" {
		return errors.New("the answer has no certificate")
	}
	return nil
}

// Challenge asks for a challenge, in passes over the addresses: no request begins
// later than after 30 seconds, and none is waited for longer than a challenge is
// good. The Node is the one that answered: the quote must be made for its
// Audience and the login go there. Every failure is an [*Error], but for a
// request that [attest.ChallengeRequest.Check] refuses.
func (c *Client) Challenge(ctx context.Context, request attest.ChallengeRequest) (*attest.Challenge, Node, error) {
	if err := request.Check(); err != nil {
		return nil, Node{}, err
	}
	body, err := json.Marshal(request)
	if err != nil {
		return nil, Node{}, fmt.Errorf("encode challenge request: %w", err)
	}
	type challengeResult struct {
		challenge *attest.Challenge
		node      Node
	}
	result, err := runFailover(ctx, c.newFailover(opChallenge, c.nodes), func(ctx context.Context, node Node) (challengeResult, *Error) {
		challenge := new(attest.Challenge)
		return challengeResult{challenge, node}, c.newCall(opChallenge, node).write(ctx, c.authPath+"/challenge", body, Token{}, decodeInto(challenge))
	})
	return result.challenge, result.node, err
}

// Login sends the proof to the node that made the challenge, once. A failure is
// an [*Error]; where its StartOver says so, the whole conversation may be tried
// again, beginning with a new challenge.
func (c *Client) Login(ctx context.Context, node Node, request attest.LoginRequest) (*Session, error) {
	if err := request.Check(); err != nil {
		return nil, err
	}
	if !slices.Contains(c.nodes, node) || request.Audience != node.Audience {
		return nil, errors.New("the login is for another node than the challenge")
	}
	body, err := json.Marshal(request)
	if err != nil {
		return nil, fmt.Errorf("encode login request: %w", err)
	}
	defer clear(body) // it may hold a ticket
	var session *Session
	call := c.newCall(opLogin, node)
	failure := call.writeOnce(ctx, c.authPath+"/login", body, Token{}, func(secret *api.Secret) error {
		session, err = newSession(secret, node)
		return err
	})
	if failure != nil {
		return nil, failure
	}
	session.Ends = call.started.Add(session.TTL)
	return session, nil
}

// Sign has the PKI mount at path sign a PEM request under role, for ttl (whole
// seconds). It passes over the addresses as Challenge does, beginning with the
// one of the login. The parameters are csr, ttl and format, nothing else: the
// names are in the request and the role decides on them.
func (c *Client) Sign(ctx context.Context, s *Session, path, role string, csrPEM []byte, ttl time.Duration) (*Signed, error) {
	path = strings.Trim(path, "/")
	if !isValidPath(path) || !isValidRoleName(role) {
		return nil, fmt.Errorf("invalid sign path %q or role %q", sanitize(path), sanitize(role))
	}
	body, err := json.Marshal(map[string]string{
		"csr":    string(csrPEM),
		"ttl":    strconv.FormatInt(int64(ttl/time.Second), 10) + "s",
		"format": "pem",
	})
	if err != nil {
		return nil, fmt.Errorf("encode sign request: %w", err)
	}
	f := c.newFailover(opSign, c.nodesStartingAt(s.Node))
	f.sequential = true // what is signed twice is issued twice
	return runFailover(ctx, f, func(ctx context.Context, node Node) (*Signed, *Error) {
		signed := new(Signed)
		return signed, s.markIfExpired(c.newCall(opSign, node).write(ctx, path+"/sign/"+role, body, s.Token, decodeInto(signed)))
	})
}

// NotAllowed reports that a PKI role does not allow a name or an address that a request has,
// by OpenBao's words for it.
func NotAllowed(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Op == opSign && e.Kind == KindRejected && strings.Contains(e.Message, "not allowed")
}

// ReadPKIRole reads a role of the PKI mount at path, which the policy of the session has to
// allow. It passes over the addresses as Sign does.
func (c *Client) ReadPKIRole(ctx context.Context, s *Session, path, role string) (*pkirole.Role, error) {
	path = strings.Trim(path, "/")
	if !isValidPath(path) || !isValidRoleName(role) {
		return nil, fmt.Errorf("invalid role path %q or role %q", sanitize(path), sanitize(role))
	}
	return runFailover(ctx, c.newFailover(opReadRole, c.nodesStartingAt(s.Node)), func(ctx context.Context, node Node) (*pkirole.Role, *Error) {
		call := c.newCall(opReadRole, node)
		secret, readErr := call.apiClient(s.Token).Logical().ReadWithContext(call.withTrace(ctx), path+"/roles/"+role)
		result := &pkirole.Role{Mount: path, Name: role}
		err := call.decodeResponse(ctx, secret, readErr, decodeInto(result))
		if err != nil {
			err.rolePath = path + "/roles/" + role
		}
		return result, s.markIfExpired(err)
	})
}

// Report has OpenBao store the report of the session's host. It asks the node of the login, once.
func (c *Client) Report(ctx context.Context, s *Session, r *report.Report) error {
	body, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("encode report: %w", err)
	}
	ignoreResponse := func(*api.Secret) error { return nil }
	if failure := c.newCall(opReport, s.Node).writeOnce(ctx, report.Path(c.authPath, s.Host), body, s.Token, ignoreResponse); failure != nil {
		return s.markIfExpired(failure)
	}
	return nil
}

// nodesStartingAt returns the nodes beginning with first.
func (c *Client) nodesStartingAt(first Node) []Node {
	i := max(slices.Index(c.nodes, first), 0)
	return slices.Concat(c.nodes[i:], c.nodes[:i])
}

// maxPublicResponseSize bounds what a PKI mount shows to everybody, in bytes. A longer revocation
// list is not looked at.
const maxPublicResponseSize = 1 << 20

// CRLEnds returns when the revocation list of the PKI mount at path expires. The list is not
// verified: it is only for warnings.
func (c *Client) CRLEnds(ctx context.Context, path string) (time.Time, error) {
	der, err := c.readPublic(ctx, path, "crl")
	if err != nil {
		return time.Time{}, err
	}
	crl, err := x509.ParseRevocationList(der)
	if err != nil {
		return time.Time{}, fmt.Errorf("%s has no revocation list", path)
	}
	return crl.NextUpdate, nil
}

// CAChain returns the issuing CA of the PKI mount at path, those above it, and those that it
// announces. They are not verified.
func (c *Client) CAChain(ctx context.Context, path string) (chain []*x509.Certificate, err error) {
	chainPEM, err := c.readPublic(ctx, path, "ca_chain")
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode(chainPEM); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("%s has no certificate in its CA chain", path)
		}
		chain = append(chain, cert)
	}
	if len(chain) == 0 {
		return nil, fmt.Errorf("%s has no CA", path)
	}
	return chain, nil
}

// NoMount reports that OpenBao has no PKI mount at the path that CAChain was asked for. Without a
// token, it denies a path that it does not know.
func NoMount(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Op == opReadPublic && (e.Status == http.StatusForbidden || e.Status == http.StatusNotFound)
}

// readPublic is what the first node that answers shows of a PKI mount without a token.
func (c *Client) readPublic(ctx context.Context, path, endpoint string) (body []byte, err error) {
	path = strings.Trim(path, "/")
	if !isValidPath(path) {
		return nil, fmt.Errorf("invalid path %q", sanitize(path))
	}
	for _, node := range c.nodes {
		if body, err = c.newCall(opReadPublic, node).readRaw(ctx, path+"/"+endpoint); err == nil {
			break
		}
	}
	return body, err
}
