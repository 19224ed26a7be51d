/* Makes a static binary look up host names in /etc/hosts and DNS only, as etcd's static binaries do.
 *
 * glibc 2.34 and newer contain these two sources. For any other source in /etc/nsswitch.conf, glibc would load a module of the
 * host, and with it the host's glibc. That crashes if the two versions differ. */

#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "static binaries need glibc 2.34 or newer on the machine that builds them"
#endif

__attribute__((constructor)) static void urd_use_builtin_name_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("services", "files");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
}
