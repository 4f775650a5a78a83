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

// ekCacheSize is the maximum number of verified EKs in the cache.
const ekCacheSize = 1 << 14

// ekKeyType is the algorithm and size of an EK. A TPM has at most one certified EK of each type.
type ekKeyType string

var ekKeyTypes = []ekKeyType{"rsa2048", "p256", "p384"}

// ekKeyTypeOf returns the type of a key that package verify has accepted.
func ekKeyTypeOf(key crypto.PublicKey) ekKeyType {
	switch k := key.(type) {
	case *rsa.PublicKey:
		return ekKeyType(fmt.Sprintf("rsa%d", k.N.BitLen()))
	case *ecdsa.PublicKey:
		return ekKeyType(fmt.Sprintf("p%d", k.Curve.Params().BitSize))
	}
	return ""
}

// ekCache caches successfully verified EKs, keyed by certificate and configuration. An entry is
// used only while its chain is valid. Only EKs certified by a configured vendor are cached, and
// each certificate takes one entry regardless of the intermediates sent with it.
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

// lookup returns the cached EK if its certificate chain is valid at the given time. The client must
// also have sent again every intermediate that the chain needed. Additional intermediates are
// ignored.
func (c *ekCache) lookup(key [sha256.Size]byte, intermediates [][]byte, now time.Time) (*verify.EK, bool) {
	ek, ok := c.entries.Get(key)
	if !ok || now.Before(ek.NotBefore) || now.After(ek.NotAfter) {
		return nil, false
	}
	for _, neededHash := range ek.Sent {
		if !slices.ContainsFunc(intermediates, func(der []byte) bool { return sha256.Sum256(der) == neededHash }) {
			return nil, false
		}
	}
	return ek, true
}

// ekCacheKey derives the cache key from the hashes of the configuration and the EK certificate.
func ekCacheKey(configHash, certHash [sha256.Size]byte) [sha256.Size]byte {
	return sha256.Sum256(append(configHash[:], certHash[:]...))
}

// checkEK verifies the EK under the current configuration, and checks that the role accepts its
// class and key type. The login does not repeat these checks, because the challenge contains the
// role's hash and is rejected if the role has changed.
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
	key := ekCacheKey(c.storedHash, certHash)
	now := b.wallClock()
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
