// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"errors"
	"fmt"
	"path"
	"slices"
	"unicode/utf8"

	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/x509util"
)

const siteCAHint = "choose another directory for the certificate. Or rename that file, and correct the configuration of each service that reads it"

var errUnknownCAs = errors.New("it is not a regular file with only PEM certificates, so it may have a CA outside the fleet's chain")

// checkSiteCAFile returns an error if a first installation would remove a CA from the site's ca.crt. A service
// may verify its clients with that file, and no probe would notice that it refuses them.
//
// Keylime's set is exempt, because replacing Keylime's CAs is the purpose of its migration.
func checkSiteCAFile(hs *hostState, next snapshot) error {
	if hs.current.managed || hs.config.Set.usesSymlink() || !slices.Contains(next.liveNames(), keylime.BundleFile) {
		return nil
	}
	return hs.config.withLiveDir(func(dir *livedir.Dir) error {
		// Only omen-agent creates a symlink to an unsealed key, so it has installed here before, and lost its store.
		isOwnLink := func(name string) bool { return dir.LinksInto(name, path.Join(DefaultRunDir, hs.config.Set.Name)) }
		if slices.ContainsFunc(next.liveNames(), isOwnLink) {
			return nil
		}
		file, err := dir.ReadEntry(keylime.BundleFile, keypair.MaxFile)
		switch {
		case file.Link != "", errors.Is(err, safefs.ErrUnsafeFile), errors.Is(err, safefs.ErrTooLarge):
			err = errUnknownCAs
		case err != nil:
			return safefs.IgnoreNotExist(err)
		default:
			err = checkKeepsCAs(file.Content, next.bundle())
		}
		if err != nil {
			return errhint.Errorf(siteCAHint, "%s %w: %w", hs.livePath(keylime.BundleFile), ErrNotAdoptable, err)
		}
		return nil
	})
}

// checkKeepsCAs returns an error unless bundle has every CA in existing. A CA that was issued again with
// the same name and key counts as the same CA.
func checkKeepsCAs(existing, bundle []byte) error {
	siteCAs, err := keypair.ParseCertificates(existing)
	mayBeDER := len(siteCAs) == 0 && !utf8.Valid(existing)
	if err != nil || mayBeDER {
		return errUnknownCAs
	}
	fleetCAs, err := keypair.ParseCertificates(bundle)
	if err != nil {
		return err
	}
	for _, ca := range siteCAs {
		if !slices.ContainsFunc(fleetCAs, func(other *x509.Certificate) bool { return x509util.IsSameCA(ca, other) }) {
			return fmt.Errorf("it has the CA %q, which is outside the fleet's chain", x509util.CommonName(ca))
		}
	}
	return nil
}
