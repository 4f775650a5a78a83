// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/safefs"
)

// ErrPayloadsStayOn means that the drop-in lacks the settings of [Attestation.PayloadSettings], and cannot get them.
var ErrPayloadsStayOn = errors.New("payload scripts stay on")

// PayloadSettings returns the settings that keep an attested pull agent from running payloads, with which
// every Keylime administrator could run code on the host. Omen sends none.
//
// It omits a setting that is already off. It returns nothing if the site has given any setting a value of its
// own, or turns it on after the drop-in. The three work together, so that site has decided about all of them.
func (a Attestation) PayloadSettings(root string, p Profile, environment []string) (settings []Setting, err error) {
	if p.Name != Agent || !a.Covers(Agent) {
		return nil, nil
	}
	existing, sources, err := p.loadWithoutDropIn(root, environment)
	if err != nil {
		return nil, err
	}
	for _, r := range []rule{
		{key: "payload_script", value: "", stock: "autorun.sh"},
		{key: "extract_payload_zip", value: "false", stock: "true"},
		{key: "allow_payload_revocation_actions", value: "false", stock: "true"},
	} {
		value := existing.Get(r.key, r.stock)
		if strings.EqualFold(value, r.value) && !p.hasUnknownValue(r.key, environment) {
			continue
		}
		isStock := strings.EqualFold(value, r.stock) || sources.isFromVendor(r.key, root)
		if !isStock || sources.overridesDropIn(r.key, DropIn{Profile: p}.path(root)) {
			return nil, nil
		}
		settings = append(settings, Setting{r.key, r.value})
	}
	if len(settings) == 0 {
		return nil, nil
	}
	return settings, checkCanSet(root, p, settings[0].Key)
}

// checkCanSet returns [ErrPayloadsStayOn] if the drop-in is read-only, unless it already sets key.
func checkCanSet(root string, p Profile, key string) error {
	dropIn := DropIn{Profile: p}.path(root)
	if err := unix.Access(dropIn, unix.W_OK); !errors.Is(err, unix.EROFS) && safefs.FindImmutable(dropIn) == "" {
		return nil
	}
	if _, file, err := p.Lookup(root, key); err != nil || file == dropIn {
		return err
	}
	return fmt.Errorf("%w, because %s is read-only", ErrPayloadsStayOn, dropIn)
}

// isFromVendor reports whether a file in [VendorDir] is the last to set a key.
func (s settingSources) isFromVendor(key, root string) bool {
	return strings.HasPrefix(s[key], filepath.Join(root, VendorDir)+"/")
}
