// The two lines of docs/firmware/migrate.md. A journey from a C array takes the export's file instead.
#include "net_tflm.h"
extern const unsigned char g_model[] = {NET_TFLM_MODEL};
