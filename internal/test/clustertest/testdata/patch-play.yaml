# The equivalent of examples/patch-run. It has no locks or journal, and checks only one service, once.
- hosts: db:web
  serial: 1
  any_errors_fatal: true
  vars:
    is_web: "{{ 'web' in group_names }}"
  tasks:
    - name: Check for a freeze and for alerts
      ansible.builtin.shell: no-freeze /play/freezes && alertmanager-hook http://localhost:9093 no-alerts
      delegate_to: localhost

    - block:
        - name: Silence the host
          ansible.builtin.command: alertmanager-hook http://localhost:9093 silence
          environment: {NODE: "{{ inventory_hostname }}", JOB: play}
          delegate_to: localhost
        - name: Leave HAProxy
          ansible.builtin.command: haproxy-pool leave web {{ inventory_hostname }}
          delegate_to: localhost
          when: is_web
        - name: Wait for the connections to end
          ansible.builtin.command: haproxy-pool is-idle web {{ inventory_hostname }}
          delegate_to: localhost
          when: is_web
          register: idle
          until: idle is success
          retries: 180

        - name: Install the updates
          ansible.builtin.apt: {update_cache: true, upgrade: safe, force_apt_get: true}
          become: true
        - name: Ask whether the host needs a reboot
          ansible.builtin.stat: {path: /run/reboot-required, get_checksum: false, get_mime: false, get_attributes: false}
          register: flag
        - name: Reboot
          ansible.builtin.reboot:
          become: true
          when: flag.stat.exists
        - name: Wait for the service
          ansible.builtin.command: systemctl is-active nginx
          register: service
          until: service is success
          retries: 240

        - name: Watch the service for as long as ncnctl does
          when: watch_seconds is defined
          block:
            - ansible.builtin.pause: {seconds: "{{ watch_seconds }}"}
            - ansible.builtin.command: systemctl is-active nginx

        - name: Join HAProxy
          ansible.builtin.shell: >-
            haproxy-pool join web {{ inventory_hostname }} && haproxy-pool is-up web {{ inventory_hostname }}
          delegate_to: localhost
          when: is_web
          register: up
          until: up is success
          retries: 60
      always:
        - name: End the silence
          ansible.builtin.command: alertmanager-hook http://localhost:9093 unsilence
          environment: {NODE: "{{ inventory_hostname }}"}
          delegate_to: localhost
