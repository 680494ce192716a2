# Written by `python -m deploy.generate` from deploy/node/seccomp.
objects:
- apiVersion: apps/v1
  kind: DaemonSet
  metadata:
    name: tinymlaas-seccomp
    annotations:
      checkov.io/skip8: CKV_K8S_8=It only sleeps once the profile is there.
      checkov.io/skip9: CKV_K8S_9=It is ready when its init container has succeeded.
  spec:
    selector:
      matchLabels:
        app.kubernetes.io/name: tinymlaas-seccomp
    template:
      metadata:
        labels:
          app.kubernetes.io/name: tinymlaas-seccomp
      spec:
        automountServiceAccountToken: false
        enableServiceLinks: false
        nodeSelector:
          kubernetes.io/os: linux
          kubernetes.io/arch: amd64
        tolerations:
        - operator: Exists
        priorityClassName: system-node-critical
        terminationGracePeriodSeconds: 1
        securityContext:
          runAsUser: 10001
          seccompProfile:
            type: RuntimeDefault
        initContainers:
        - name: install
          image: tinymlaas/scheduler
          command:
          - sh
          - /profile/install.sh
          - /node
          resources:
            requests:
              cpu: 1m
              memory: 8Mi
            limits:
              cpu: 500m
              memory: 128Mi
          securityContext:
            runAsUser: 0
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            seLinuxOptions:
              type: spc_t
          volumeMounts:
          - name: profile
            mountPath: /profile
            readOnly: true
          - name: node
            mountPath: /node
        containers:
        - name: wait
          image: tinymlaas/scheduler
          command:
          - sleep
          - infinity
          resources:
            requests:
              cpu: 1m
              memory: 8Mi
            limits:
              cpu: 500m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
              - ALL
        volumes:
        - name: profile
          configMap:
            name: tinymlaas-seccomp
        - name: node
          hostPath:
            path: /var/lib/kubelet/seccomp/profiles
            type: DirectoryOrCreate
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: tinymlaas-seccomp
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/name: tinymlaas-seccomp
    policyTypes:
    - Ingress
    - Egress
- apiVersion: v1
  kind: ConfigMap
  metadata:
    name: tinymlaas-seccomp
  data:
    install.sh: |
      #!/bin/sh
      # install.sh FOLDER: puts the profile there in one step, since a runtime may read it at any time.
      set -eu
      install -m 0644 "$(dirname "$0")/tinymlaas-worker.json" "$1/.tinymlaas-worker.new"
      mv "$1/.tinymlaas-worker.new" "$1/tinymlaas-worker.json"
    tinymlaas-worker.json: |
      {
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": 1,
        "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_AARCH64", "SCMP_ARCH_RISCV64"],
        "syscalls": [
          {
            "comment": "Files, pipes and waiting, as in the runtimes' default profile.",
            "names": [
              "access", "chdir", "chmod", "close", "close_range", "copy_file_range", "creat", "dup", "dup2",
              "dup3", "epoll_create", "epoll_create1", "epoll_ctl", "epoll_pwait", "epoll_pwait2", "epoll_wait",
              "eventfd", "eventfd2", "faccessat", "faccessat2", "fadvise64", "fallocate", "fchdir", "fchmod",
              "fchmodat", "fchmodat2", "fcntl", "fdatasync", "fgetxattr", "flistxattr", "flock", "fstat",
              "fstatfs", "fsync", "ftruncate", "futimesat", "getcwd", "getdents", "getdents64", "getxattr",
              "inotify_add_watch", "inotify_init", "inotify_init1", "inotify_rm_watch", "ioctl", "lgetxattr",
              "link", "linkat", "listxattr", "llistxattr", "lseek", "lstat", "mkdir", "mkdirat", "mknod",
              "mknodat", "name_to_handle_at", "newfstatat", "open", "openat", "openat2", "pipe", "pipe2", "poll",
              "ppoll", "pread64", "preadv", "preadv2", "pselect6", "pwrite64", "pwritev", "pwritev2", "read",
              "readahead", "readlink", "readlinkat", "readv", "rename", "renameat", "renameat2", "rmdir",
              "select", "sendfile", "splice", "stat", "statfs", "statx", "symlink", "symlinkat", "sync",
              "sync_file_range", "syncfs", "tee", "truncate", "umask", "unlink", "unlinkat", "utime", "utimensat",
              "utimes", "vmsplice", "write", "writev"
            ],
            "action": "SCMP_ACT_ALLOW"
          },
          {
            "comment": "As in the default profile; without capabilities the kernel refuses what matters.",
            "names": [
              "chown", "fchown", "fchownat", "fremovexattr", "fsetxattr", "lchown", "lremovexattr", "lsetxattr",
              "removexattr", "setfsgid", "setfsuid", "setgid", "setgroups", "setregid", "setresgid", "setresuid",
              "setreuid", "setuid", "setxattr"
            ],
            "action": "SCMP_ACT_ALLOW"
          },
          {
            "comment": "Memory. get_mempolicy is beyond the default (libraries ask for NUMA nodes); mbind and set_mempolicy are not.",
            "names": [
              "brk", "get_mempolicy", "madvise", "membarrier", "memfd_create", "mincore", "mlock", "mlock2",
              "mlockall", "mmap", "mprotect", "mremap", "msync", "munlock", "munlockall", "munmap", "pkey_alloc",
              "pkey_free", "pkey_mprotect"
            ],
            "action": "SCMP_ACT_ALLOW"
          },
          {
            "comment": "Processes, signals, timers, as in the default profile.",
            "names": [
              "alarm", "arch_prctl", "capget", "capset", "clock_getres", "clock_gettime", "clock_nanosleep",
              "execve", "execveat", "exit", "exit_group", "fork", "futex", "futex_waitv", "get_robust_list",
              "getcpu", "getegid", "geteuid", "getgid", "getgroups", "getitimer", "getpgid", "getpgrp", "getpid",
              "getppid", "getpriority", "getrandom", "getresgid", "getresuid", "getrlimit", "getrusage", "getsid",
              "gettid", "gettimeofday", "getuid", "ioprio_get", "kill", "nanosleep", "pause", "pidfd_open",
              "pidfd_send_signal", "prctl", "prlimit64", "restart_syscall", "riscv_flush_icache", "rseq",
              "rt_sigaction", "rt_sigpending", "rt_sigprocmask", "rt_sigqueueinfo", "rt_sigreturn",
              "rt_sigsuspend", "rt_sigtimedwait", "rt_tgsigqueueinfo", "sched_get_priority_max",
              "sched_get_priority_min", "sched_getaffinity", "sched_getattr", "sched_getparam",
              "sched_getscheduler", "sched_rr_get_interval", "sched_setaffinity", "sched_setattr",
              "sched_setparam", "sched_setscheduler", "sched_yield", "set_robust_list", "set_tid_address",
              "setitimer", "setpgid", "setpriority", "setrlimit", "setsid", "sigaltstack", "signalfd",
              "signalfd4", "sysinfo", "tgkill", "time", "timer_create", "timer_delete", "timer_getoverrun",
              "timer_gettime", "timer_settime", "timerfd_create", "timerfd_gettime", "timerfd_settime", "times",
              "tkill", "uname", "vfork", "wait4", "waitid"
            ],
            "action": "SCMP_ACT_ALLOW"
          },
          {
            "comment": "Sockets, as in the default profile; of which families: next rules.",
            "names": [
              "accept", "accept4", "bind", "connect", "getpeername", "getsockname", "getsockopt", "listen",
              "recvfrom", "recvmmsg", "recvmsg", "sendmmsg", "sendmsg", "sendto", "setsockopt", "shutdown",
              "socketpair"
            ],
            "action": "SCMP_ACT_ALLOW"
          },
          {
            "comment": "AF_UNIX: the signer, the zygotes, the guardian.",
            "names": ["socket"],
            "action": "SCMP_ACT_ALLOW",
            "args": [{"index": 0, "value": 1, "op": "SCMP_CMP_EQ"}]
          },
          {
            "comment": "AF_INET: RabbitMQ, S3, metrics, probes.",
            "names": ["socket"],
            "action": "SCMP_ACT_ALLOW",
            "args": [{"index": 0, "value": 2, "op": "SCMP_CMP_EQ"}]
          },
          {
            "comment": "AF_INET6: the same.",
            "names": ["socket"],
            "action": "SCMP_ACT_ALLOW",
            "args": [{"index": 0, "value": 10, "op": "SCMP_CMP_EQ"}]
          },
          {
            "comment": "AF_NETLINK: bubblewrap brings up the loopback of its own, empty network; the C library lists addresses.",
            "names": ["socket"],
            "action": "SCMP_ACT_ALLOW",
            "args": [{"index": 0, "value": 16, "op": "SCMP_CMP_EQ"}]
          },
          {
            "comment": "personality: Linux as it is.",
            "names": ["personality"],
            "action": "SCMP_ACT_ALLOW",
            "args": [{"index": 0, "value": 0, "op": "SCMP_CMP_EQ"}]
          },
          {
            "comment": "personality: asking which it is.",
            "names": ["personality"],
            "action": "SCMP_ACT_ALLOW",
            "args": [{"index": 0, "value": 4294967295, "op": "SCMP_CMP_EQ"}]
          },
          {
            "comment": "ADDED. Forks and threads, and new user, mount, pid, network, IPC, UTS and cgroup namespaces: the walls of the sandbox. In a pod without capabilities they are to be had with a user namespace only, and give power over nothing outside of it.",
            "names": ["clone"],
            "action": "SCMP_ACT_ALLOW"
          },
          {
            "comment": "ADDED. The same for each job, within bubblewrap; not the time namespace (0x80), which nothing needs.",
            "names": ["unshare"],
            "action": "SCMP_ACT_ALLOW",
            "args": [{"index": 0, "value": 128, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"}]
          },
          {
            "comment": "ADDED. bubblewrap and each job build their file system, in a mount namespace of their own; elsewhere the kernel demands a capability that the pod has not.",
            "names": ["mount", "umount2"],
            "action": "SCMP_ACT_ALLOW"
          },
          {
            "comment": "ADDED. bubblewrap leaves the pod's file system.",
            "names": ["pivot_root"],
            "action": "SCMP_ACT_ALLOW"
          },
          {
            "comment": "ADDED. bubblewrap calls its UTS namespace 'sandbox'.",
            "names": ["sethostname"],
            "action": "SCMP_ACT_ALLOW"
          },
          {
            "comment": "In the default profile too. Each job's own list of calls, and the supervisor that hears what was refused (SECCOMP_RET_USER_NOTIF).",
            "names": ["seccomp"],
            "action": "SCMP_ACT_ALLOW"
          },
          {
            "comment": "Its flags lie in memory, where no filter sees them: 'no such call', and the C library uses clone.",
            "names": ["clone3"],
            "action": "SCMP_ACT_ERRNO",
            "errnoRet": 38
          }
        ]
      }
patches: []
