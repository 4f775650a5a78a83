# SPDX-License-Identifier: Apache-2.0
- name: Create the keyring directory
  ansible.builtin.file:
    path: /etc/apt/keyrings
    state: directory
    mode: "0755"

- name: Copy the signing key
  ansible.builtin.copy:
    src: "{{ omen_agent_signing_key }}"
    dest: /etc/apt/keyrings/omen.asc
    mode: "0644"
  register: omen_agent_key

# apt_repository would keep the old line when the URL changes.
- name: Add the repository
  ansible.builtin.copy:
    content: |
      deb [signed-by=/etc/apt/keyrings/omen.asc] {{ omen_agent_repository }}/apt ./
    dest: /etc/apt/sources.list.d/omen.list
    mode: "0644"
  register: omen_agent_source

# Check mode writes neither file, so apt could not find the package.
- name: Install the package
  ansible.builtin.apt:
    name: omen-agent
    update_cache: true
  when: not (ansible_check_mode and (omen_agent_key is changed or omen_agent_source is changed))
