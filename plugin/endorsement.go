// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
)

// ekCacheSize is how many judged endorsement keys are kept.
const ekCacheSize = 1 << 14

// ekKeyType is the type of an endorsement key. A board that was certified has one of
// each at most.
type ekKeyType string

var ekKeyTypes = []ekKeyType{"rsa2048", "p256", "p384"}

// ekKeyTypeOf names the type of a key that package verify took.
func ekKeyTypeOf(key crypto.PublicKey) ekKeyType {
	switch k := key.(type) {
	case *rsa.PublicKey:
		return ekKeyType(fmt.Sprintf("rsa%d", k.N.BitLen()))
	case *ecdsa.PublicKey:
		return ekKeyType(fmt.Sprintf("p%d", k.Curve.Params().BitSize))
	}
	return ""
}

// ekCache keeps endorsement keys that were judged good, by their certificate and the
// configuration that judged them, for as long as their chain is valid. Only keys that
// a configured vendor certified get in, each with one place whatever is sent along.
type ekCache struct {
	entries *lru.Cache[[sha256.Size]byte, *verify.EK]
}

func newEKCache() (*ekCache, error) {
	cache, err := lru.New[[sha256.Size]byte, *verify.EK](ekCacheSize)
	if err != nil {
		return nil, err
	}
	return &ekCache{entries: cache}, nil
}

// lookup is the judgement of a certificate that holds now for what was sent with it:
// the intermediates that it needed are there, and others change nothing.
func (c *ekCache) lookup(key [sha256.Size]byte, intermediates [][]byte, now time.Time) (*verify.EK, bool) {
	ek, ok := c.entries.Get(key)
	if !ok || now.Before(ek.NotBefore) || now.After(ek.NotAfter) {
		return nil, false
	}
	for _, needed := range ek.Sent {
		if !slices.ContainsFunc(intermediates, func(der []byte) bool { return sha256.Sum256(der) == needed }) {
			return nil, false
		}
	}
	return ek, true
}

// ekCacheKey is under what the judgement of an EK certificate is kept: by its hash and
// that of the configuration.
func ekCacheKey(configHash, certHash [sha256.Size]byte) [sha256.Size]byte {
	return sha256.Sum256(append(configHash[:], certHash[:]...))
}

// checkEK judges the endorsement key under the configuration of this moment, and
// whether the role takes its class and type. The login need not ask again: another
// role is another hash in the challenge.
func (b *backend) checkEK(ctx context.Context, rd recordReader, m *attest.ChallengeRequest, r *role) (*verify.EK, error) {
	ek, err := b.verifyEK(ctx, rd, m)
	if err != nil {
		return nil, err
	}
	if !slices.Contains(r.EKClasses, ek.Class) {
		return nil, attest.Refuse(attest.RuleEKCertificate, "role %s does not accept endorsement keys of class %s", m.Role, ek.Class)
	}
	if keyType := ekKeyTypeOf(ek.Key); len(r.EKKeyTypes) > 0 && !slices.Contains(r.EKKeyTypes, keyType) {
		return nil, attest.Refuse(attest.RuleEKCertificate, "role %s does not accept endorsement keys of type %s", m.Role, keyType)
	}
	return ek, nil
}

func (b *backend) verifyEK(ctx context.Context, rd recordReader, m *attest.ChallengeRequest) (*verify.EK, error) {
	if m.EKPublic != nil {
		return verify.CheckEKPublic(m.EKPublic)
	}
	c, err := getConfig(ctx, rd)
	if err != nil {
		return nil, err
	}
	certHash, err := verify.CertificateHash(m.EKCertificate)
	if err != nil {
		return nil, attest.Refuse(attest.RuleEKCertificate, "parse: %v", err)
	}
	key, now := ekCacheKey(c.storedHash, certHash), b.wallClock()
	if ek, ok := b.ekCache.lookup(key, m.Intermediates, now); ok {
		return ek, nil
	}
	roots, err := b.rootsCache.get(c)
	if err != nil {
		return nil, err
	}
	ek, err := verify.CheckEK(m.EKCertificate, m.Intermediates, roots, now)
	if err != nil {
		return nil, err
	}
	b.ekCache.entries.Add(key, ek)
	return ek, nil
}
