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
	opChallenge = "challenge"
	opLogin     = "login"
	opLookup    = "lookup"
	opUnwrap    = "unwrap"
	opSign      = "sign"
	opRole      = "role"
	opReport    = "report"
	opHealth    = "health"
	opPublished = "published"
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
	type answered struct {
		challenge *attest.Challenge
		node      Node
	}
	got, err := overNodes(ctx, c.newPass(opChallenge, c.nodes), func(ctx context.Context, node Node) (answered, *Error) {
		challenge := new(attest.Challenge)
		return answered{challenge, node}, c.call(opChallenge, node).write(ctx, c.authPath+"/challenge", body, Token{}, into(challenge))
	})
	return got.challenge, got.node, err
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
	call := c.call(opLogin, node)
	failure := call.once(ctx, c.authPath+"/login", body, Token{}, func(secret *api.Secret) error {
		session, err = newSession(secret, node)
		return err
	})
	if failure != nil {
		return nil, failure
	}
	session.Ends = call.began.Add(session.TTL)
	return session, nil
}

// Sign has the PKI mount at path sign a PEM request under role, for ttl (whole
// seconds). It passes over the addresses as Challenge does, beginning with the
// one of the login. The parameters are csr, ttl and format, nothing else: the
// names are in the request and the role decides on them.
func (c *Client) Sign(ctx context.Context, s *Session, path, role string, csrPEM []byte, ttl time.Duration) (*Signed, error) {
	path = strings.Trim(path, "/")
	if !isPath(path) || !isRole(role) {
		return nil, fmt.Errorf("invalid sign path %q or role %q", clean(path), clean(role))
	}
	body, err := json.Marshal(map[string]string{
		"csr":    string(csrPEM),
		"ttl":    strconv.FormatInt(int64(ttl/time.Second), 10) + "s",
		"format": "pem",
	})
	if err != nil {
		return nil, fmt.Errorf("encode sign request: %w", err)
	}
	pass := c.newPass(opSign, c.nodesFrom(s.Node))
	pass.alone = true // what is signed twice is issued twice
	return overNodes(ctx, pass, func(ctx context.Context, node Node) (*Signed, *Error) {
		signed := new(Signed)
		return signed, s.explain(c.call(opSign, node).write(ctx, path+"/sign/"+role, body, s.Token, into(signed)))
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
	if !isPath(path) || !isRole(role) {
		return nil, fmt.Errorf("invalid role path %q or role %q", clean(path), clean(role))
	}
	return overNodes(ctx, c.newPass(opRole, c.nodesFrom(s.Node)), func(ctx context.Context, node Node) (*pkirole.Role, *Error) {
		call := c.call(opRole, node)
		secret, failed := call.view(s.Token).Logical().ReadWithContext(call.watch(ctx), path+"/roles/"+role)
		read := &pkirole.Role{Mount: path, Name: role}
		err := call.finish(ctx, secret, failed, into(read))
		if err != nil {
			err.path = path + "/roles/" + role
		}
		return read, s.explain(err)
	})
}

// Report has OpenBao store the report of the session's host. It asks the node of the login, once.
func (c *Client) Report(ctx context.Context, s *Session, r *report.Report) error {
	body, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("encode report: %w", err)
	}
	stored := func(*api.Secret) error { return nil }
	if failure := c.call(opReport, s.Node).once(ctx, report.Path(c.authPath, s.Host), body, s.Token, stored); failure != nil {
		return s.explain(failure)
	}
	return nil
}

// nodesFrom returns the nodes beginning with first.
func (c *Client) nodesFrom(first Node) []Node {
	i := max(slices.Index(c.nodes, first), 0)
	return slices.Concat(c.nodes[i:], c.nodes[:i])
}

// maxPublished bounds what a PKI mount shows to everybody, in bytes. A longer revocation
// list is not looked at.
const maxPublished = 1 << 20

// CRLEnds returns when the revocation list of the PKI mount at path expires. The list is not
// verified: it is only for warnings.
func (c *Client) CRLEnds(ctx context.Context, path string) (time.Time, error) {
	text, err := c.published(ctx, path, "crl")
	if err != nil {
		return time.Time{}, err
	}
	list, err := x509.ParseRevocationList(text)
	if err != nil {
		return time.Time{}, fmt.Errorf("%s has no revocation list", path)
	}
	return list.NextUpdate, nil
}

// CAChain returns the issuing CA of the PKI mount at path, those above it, and those that it
// announces. They are not verified.
func (c *Client) CAChain(ctx context.Context, path string) (chain []*x509.Certificate, err error) {
	text, err := c.published(ctx, path, "ca_chain")
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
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
	e, is := errors.AsType[*Error](err)
	return is && e.Op == opPublished && (e.Status == http.StatusForbidden || e.Status == http.StatusNotFound)
}

// published is what the first node that answers shows of a PKI mount without a token.
func (c *Client) published(ctx context.Context, path, what string) (text []byte, err error) {
	path = strings.Trim(path, "/")
	if !isPath(path) {
		return nil, fmt.Errorf("invalid path %q", clean(path))
	}
	for _, node := range c.nodes {
		if text, err = c.call(opPublished, node).raw(ctx, path+"/"+what); err == nil {
			break
		}
	}
	return text, err
}
