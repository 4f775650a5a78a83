// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"crypto"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"funlab.casa/omen/attest/eventlog"
)

// plainCharacter matches printable ASCII except spaces and quotes. Only such text may be ignored in a
// command line, because other characters can start a new option or swallow the next option.
const plainCharacter = `[!#-&(-~]`

var (
	// grubLabel matches the prefix that GRUB logs but does not hash.
	grubLabel = regexp.MustCompile(`^(grub_cmd|grub_kernel_cmdline|kernel_cmdline|module_cmdline):? `)
	// grubKernelLine matches the linux command, and the command line that GRUB builds from it. Both are
	// needed, because GRUB measures a command without its quotes.
	grubKernelLine = regexp.MustCompile(`(?s)^(?:linux(?:efi|16)? )?[/(]` + plainCharacter + `*(?: (.*))?$`)
	// grubOtherStep matches the other ways to load a kernel, and rmmod, which can stop the
	// measurements. GRUB also runs a command that is negated with "!".
	grubOtherStep = regexp.MustCompile(`^(?:[/(]|(?:! )*(?:linux|linuxefi|linux16|rmmod|chainloader|multiboot2?|module2?|xen_hypervisor|xen_module)(?: |$))`)
	// initrdOptions matches the file names that systemd-boot puts before the kernel's options.
	initrdOptions = regexp.MustCompile(`^(?:initrd=` + plainCharacter + `+(?: |$))+`)
	// chainloaderFile matches GRUB's chainloader command up to the end of the file name.
	chainloaderFile = regexp.MustCompile(`^chainloader [/(]` + plainCharacter + `*( |$)`)
)

// initrdStep stands for the initrds that a boot entry names. systemd-stub may add them to a UKI
// without verifying them. As a step, it cannot be allowed by any pattern in [Settings].
const initrdStep = "initrd from the boot entry"

// readLoaderEvents adds the command lines and other steps in a verified PCR.
func (f *Facts) readLoaderEvents(log *eventlog.Log, hash crypto.Hash, pcr int) error {
	for e := range eventsOf(log, hash, pcr) {
		if err := f.readLoaderEvent(e); err != nil {
			return err
		}
		if len(f.CommandLines)+len(without(f.OtherSteps, []string{initrdStep})) > maxTexts {
			return fmt.Errorf("the boot loader has measured more than %d command lines and other steps", maxTexts)
		}
	}
	return nil
}

func (f *Facts) readLoaderEvent(e event) error {
	if e.isSeparator() {
		return nil
	}
	data, ok := e.hashedPart(withoutLabel(e.Data))
	if !ok && e.PCR == systemdPCR { // systemd-stub logs only a description of credentials and add-ons
		step := fmt.Sprintf("measurement %x in PCR %d", e.Digest, e.PCR)
		f.Descriptions[step] = e.description()
		return addText(&f.OtherSteps, e, step)
	}
	if !ok {
		return e.unreadable("does not match its digest")
	}
	if text := strings.TrimSuffix(string(data), "\x00"); e.PCR == grubPCR && !strings.Contains(text, "\x00") {
		return f.readGRUBText(e, text)
	}
	text, ok := decodeUTF16(data)
	if !ok {
		return e.unreadable("is not from GRUB or systemd-boot")
	}
	if initrdOptions.MatchString(text) && !slices.Contains(f.OtherSteps, initrdStep) {
		f.OtherSteps = append(f.OtherSteps, initrdStep)
	}
	return addText(&f.CommandLines, e, initrdOptions.ReplaceAllString(text, ""))
}

func withoutLabel(data []byte) []byte { return data[len(grubLabel.Find(data)):] }

func (f *Facts) readGRUBText(e event, text string) error {
	if match := grubKernelLine.FindStringSubmatch(text); match != nil {
		f.GRUBKernel = true
		return addText(&f.CommandLines, e, match[1])
	}
	if grubOtherStep.MatchString(text) {
		return addText(&f.OtherSteps, e, text)
	}
	return nil
}

func addText(list *[]string, e event, text string) error {
	text = strings.Trim(text, " ")
	switch {
	case len(text) > maxTextLength:
		return e.unreadable(fmt.Sprintf("is longer than %d bytes", maxTextLength))
	case !utf8.ValidString(text): // JSON could not store it unchanged
		return e.unreadable("is not valid UTF-8")
	case !slices.Contains(*list, text):
		*list = append(*list, text)
	}
	return nil
}

// LoadsKernelAfter reports whether the log says that GRUB first loads a kernel after the event with
// the given index. No quote covers the order of events in different PCRs, so use it only for advice.
func LoadsKernelAfter(log *eventlog.Log, index int) bool {
	for e := range log.Events() {
		if e.PCR == grubPCR && grubKernelLine.Match(withoutLabel(e.Data)) {
			return e.Index > index
		}
	}
	return false
}
