/* CUDA on the CPU, as far as a module uses it (CUDA Runtime API: "Memory Management", "Execution
   Control", "Stream Management" and "Graph Management").

   Each thread of a block has a stack of its own, and runs until its next barrier, the last thread
   first. So this shares nothing with a module's own way of running its kernels on a CPU.
   A kernel can only be launched into a graph, and only with memory that the device can reach. */
#include <stdlib.h>
#include <string.h>
#include <ucontext.h>

#include <vector>

#define __CUDACC__
#define CUDART_VERSION 13000
#define __global__
#define __device__
#define __forceinline__ inline
#define __launch_bounds__(threads)
#define __shared__ static

struct int4 { int x, y, z, w; };
struct dim3 { unsigned x; dim3(unsigned size = 1) : x(size) {} };
static dim3 blockIdx, threadIdx;
static int4 make_int4(int x, int y, int z, int w) { return {x, y, z, w}; }
static int min(int a, int b) { return a < b ? a : b; }
static int max(int a, int b) { return a > b ? a : b; }
static float __int_as_float(int bits) { float value; return memcpy(&value, &bits, 4), value; }
static int __float_as_int(float value) { int bits; return memcpy(&bits, &value, 4), bits; }

enum cudaError_t { cudaSuccess, cudaErrorInvalidValue, cudaErrorInitializationError, cudaErrorFileNotFound };
enum { cudaMemcpyHostToDevice, cudaStreamNonBlocking, cudaHostAllocMapped, cudaStreamCaptureModeThreadLocal };
enum { cudaLaunchAttributeProgrammaticStreamSerialization };
struct Launch { void (*kernel)(int *, const int *); dim3 grid, block; int *first, *second; };
typedef std::vector<Launch> *cudaGraph_t, *cudaGraphExec_t;
typedef struct Stream { cudaGraph_t capture; } *cudaStream_t;
struct cudaDeviceProp { char name[256]; };
struct cudaFuncAttributes { int ptxVersion; };
struct cudaLaunchAttribute { int id; struct { int programmaticStreamSerializationAllowed; } val; };
struct cudaLaunchConfig_t {
  dim3 gridDim, blockDim;
  size_t dynamicSmemBytes;
  cudaStream_t stream;
  cudaLaunchAttribute *attrs;
  unsigned numAttrs;
};

alignas(256) static char device_ram[1 << 22], *device_end = device_ram;
static bool is_reachable(const void *place) { return place >= device_ram && place < device_end; }

static const char *cudaGetErrorString(cudaError_t) { return "invalid argument"; }
static cudaError_t cudaGetDevice(int *device) { return *device = 0, cudaSuccess; }
static cudaError_t cudaGetDeviceProperties(cudaDeviceProp *properties, int) {
  return strcpy(properties->name, "Mock"), cudaSuccess;
}
static cudaError_t cudaFuncGetAttributes(cudaFuncAttributes *attributes, const void *) {
  return attributes->ptxVersion = 75, cudaSuccess;
}
static cudaError_t cudaMalloc(void **place, size_t size) {
  return *place = memset(device_end, 0xA5, size), device_end += size, cudaSuccess;
}
static cudaError_t cudaHostAlloc(void **place, size_t size, int) { return cudaMalloc(place, size); }
static cudaError_t cudaHostGetDevicePointer(void **mapped, void *pinned, int) {
  return *mapped = pinned, is_reachable(pinned) ? cudaSuccess : cudaErrorInvalidValue;
}
static cudaError_t cudaMemsetAsync(void *to, int byte, size_t size, cudaStream_t) {
  return is_reachable(to) ? memset(to, byte, size), cudaSuccess : cudaErrorInvalidValue;
}
static cudaError_t cudaMemcpyAsync(void *to, const void *from, size_t size, int, cudaStream_t) {
  return is_reachable(to) ? memcpy(to, from, size), cudaSuccess : cudaErrorInvalidValue;
}
static cudaError_t cudaStreamCreateWithFlags(cudaStream_t *stream, int) {
  return *stream = new Stream(), cudaSuccess;
}
static cudaError_t cudaStreamSynchronize(cudaStream_t) { return cudaSuccess; }
static cudaError_t cudaStreamBeginCapture(cudaStream_t stream, int) {
  return stream->capture = new std::vector<Launch>, cudaSuccess;
}
static cudaError_t cudaStreamEndCapture(cudaStream_t stream, cudaGraph_t *graph) {
  return *graph = stream->capture, stream->capture = NULL, cudaSuccess;
}
static cudaError_t cudaGraphInstantiateWithFlags(cudaGraphExec_t *executable, cudaGraph_t graph, int) {
  return *executable = new std::vector<Launch>(*graph), cudaSuccess;
}
static cudaError_t cudaGraphDestroy(cudaGraph_t graph) { return delete graph, cudaSuccess; }

static cudaError_t cudaLaunchKernelExC(const cudaLaunchConfig_t *configuration, const void *kernel,
                                       void **arguments) {
  const Launch launch = {(void (*)(int *, const int *))kernel, configuration->gridDim,
                         configuration->blockDim, *(int **)arguments[0], *(int **)arguments[1]};
  const bool may_overlap = configuration->attrs->val.programmaticStreamSerializationAllowed;
  if (!configuration->stream->capture || may_overlap) return cudaErrorInvalidValue;
  if (!is_reachable(launch.first) || !is_reachable(launch.second)) return cudaErrorInvalidValue;
  return configuration->stream->capture->push_back(launch), cudaSuccess;
}

static struct { ucontext_t context; char stack[1 << 16]; } fibers[256];
static ucontext_t block_context;
static const Launch *running_launch;
static unsigned ended_threads;

static void __syncthreads(void) { swapcontext(&fibers[threadIdx.x].context, &block_context); }
static void run_thread(void) {
  running_launch->kernel(running_launch->first, running_launch->second);
  ended_threads++;
}

/* Returns whether all threads have met the same number of barriers. */
static bool run_block(unsigned threads) {
  for (unsigned thread = 0; thread < threads; thread++) {
    ucontext_t *const context = &fibers[thread].context;
    getcontext(context);
    context->uc_stack.ss_sp = fibers[thread].stack;
    context->uc_stack.ss_size = sizeof fibers[thread].stack;
    context->uc_link = &block_context;
    makecontext(context, run_thread, 0);
  }
  for (ended_threads = 0; ended_threads == 0;)
    for (threadIdx.x = threads; threadIdx.x--;) swapcontext(&block_context, &fibers[threadIdx.x].context);
  return ended_threads == threads;
}

static cudaError_t cudaGraphLaunch(cudaGraphExec_t executable, cudaStream_t) {
  for (const Launch &launch : *executable) {
    running_launch = &launch;
    for (blockIdx = launch.grid; blockIdx.x--;)
      if (!run_block(launch.block.x)) return cudaErrorInvalidValue;
  }
  return cudaSuccess;
}
