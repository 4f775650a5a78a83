# SPDX-License-Identifier: Apache-2.0
# As with a repository, the role neither upgrades nor downgrades an installed omen-agent.
- name: Look for omen-agent
  ansible.builtin.stat:
    path: /usr/bin/omen-agent
    get_checksum: false
  register: omen_agent_binary
  changed_when: ansible_check_mode and not omen_agent_binary.stat.exists

- name: Install the package file
  when: not omen_agent_binary.stat.exists and not ansible_check_mode
  block:
    - name: Create a private directory
      ansible.builtin.tempfile:
        state: directory
      register: omen_agent_directory

    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ omen_agent_package }}"
        dest: "{{ omen_agent_directory.path }}/omen-agent.{{ 'deb' if ansible_facts.pkg_mgr == 'apt' else 'rpm' }}"
        mode: "0600"
      register: omen_agent_copy

    - name: Install the .deb file
      ansible.builtin.apt:
        deb: "{{ omen_agent_copy.dest }}"
      when: ansible_facts.pkg_mgr == 'apt'

    # The file comes from the control node over SSH, so it needs no signature.
    - name: Install the .rpm file
      ansible.builtin.dnf:
        name: "{{ omen_agent_copy.dest }}"
        disable_gpg_check: true
      when: ansible_facts.pkg_mgr != 'apt'
  always:
    - name: Remove the directory
      ansible.builtin.file:
        path: "{{ omen_agent_directory.path }}"
        state: absent
      when: omen_agent_directory.path is defined
